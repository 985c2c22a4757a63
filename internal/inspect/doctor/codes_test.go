package doctor

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/registry/etcdclient"
)

func TestEveryCodeHasOneRow(t *testing.T) {
	source, err := os.ReadFile("codes.go")
	if err != nil {
		t.Fatal(err)
	}
	constants := map[Code]bool{}
	for _, m := range regexp.MustCompile(`Code = "(.*)"`).FindAllSubmatch(source, -1) {
		constants[Code(m[1])] = true
		if !slices.Contains(Codes(), Code(m[1])) {
			t.Errorf("%s has no row", m[1])
		}
	}
	for _, c := range Codes() {
		if constants[c] && c.row().Kind != "" && !c.row().Examined {
			t.Errorf("%s has a constant for a check, but its row is not Examined", c)
		}
		if !constants[c] && c.row().Kind == "" {
			t.Errorf("%s has neither a constant nor a kind of trouble, so nothing reports it", c)
		}
	}
}

func TestAdviceHasTheFlagsOfCompaction(t *testing.T) {
	if do := CodeEtcdFilling.Explain().Do; !strings.HasSuffix(do, " "+etcdclient.CompactionFlags) {
		t.Errorf("%q lacks %q", do, etcdclient.CompactionFlags)
	}
}
