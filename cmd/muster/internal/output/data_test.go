package output

import (
	"bytes"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/internal/base/safetext"
)

func TestJSONInPiecesIsThatOfOnePiece(t *testing.T) {
	type row struct {
		Name    string          `json:"name"`
		None    []int           `json:"none"`
		Empty   []int           `json:"empty"`
		Omitted int             `json:"omitted,omitempty"`
		Age     time.Duration   `json:"age"`
		ByKey   map[string]int  `json:"by_key"`
		Raw     json.RawMessage `json:"raw"`
	}
	var rows []row
	for i := range 2000 {
		name := strings.Repeat("نامه\u200cها <\u202e\xff\u2028", i%9)
		rows = append(rows, row{Name: name, Empty: []int{}, Age: time.Second, ByKey: map[string]int{"b": 1, "a": 2}, Raw: []byte(`{"a": [1, {}]}`)})
	}
	for stream, indent := range map[bool]string{false: "  ", true: ""} {
		var got, want bytes.Buffer
		enc := json.NewEncoder(&want)
		enc.SetEscapeHTML(false)
		enc.SetIndent("", indent)
		if err := enc.Encode(rows); err != nil {
			t.Fatal(err)
		}
		if err := PrintData(&cli.Command{Writer: &got}, rows, stream); err != nil || got.String() != safetext.EscapeJSON(want.String()) {
			t.Errorf("stream %v: %v; the output begins with %.600s", stream, err, got.String())
		}
	}
}
