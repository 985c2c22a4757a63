package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"testing"

	"github.com/muster-io/muster/internal/agent/deathwatch"
)

const lacksProofText = `"refused":{"0":"no such registration under that lease with that secret"}`

func TestRefusalGoesByItsCode(t *testing.T) {
	for text, lacksProof := range map[string]bool{
		lacksProofText: false,
		`"refused":{"0":"other words"},"codes":{"0":"proof"}`:  true,
		`"refused":{"0":"other words"}`:                        false,
		lacksProofText + `,"codes":{"0":"of a later release"}`: false,
	} {
		var res response
		if err := json.Unmarshal([]byte("{"+text+"}"), &res); err != nil {
			t.Fatal(err)
		}
		l := newLedger(nil)
		if err := l.add(&entry{}); err != nil {
			t.Fatal(err)
		}
		verdicts := l.apply(l.next(), res)
		if len(verdicts) != 1 || verdicts[0].err == nil || errors.Is(verdicts[0].err, deathwatch.ErrProof) != lacksProof {
			t.Errorf("%s: the verdicts are %v", text, verdicts)
		}
	}
}

func TestRefusalHasItsTextBesideItsCode(t *testing.T) {
	var res response
	res.refuse(0, fmt.Errorf("other words: %w", deathwatch.ErrProof))
	if text, err := json.Marshal(res); string(text) != `{"refused":{"0":"other words: no such registration under that lease with that secret"},"codes":{"0":"proof"}}` {
		t.Errorf("the response is %s: %v", text, err)
	}
}
