package placement_test

import (
	"os"
	"regexp"
	"testing"

	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/registry"
)

func TestRecordOnTheRegistryPage(t *testing.T) {
	page, err := os.ReadFile("../../../docs/registry.md")
	if err != nil {
		t.Fatal(err)
	}
	m := regexp.MustCompile("(?m)^/consumers/[a-z]+/target/paused\n(.*)$").FindSubmatch(page)
	if m == nil {
		t.Fatal("no example")
	}
	rec, err := placement.Parse(&registry.KV{Value: m[1]})
	if err != nil {
		t.Fatal(err)
	}
	if again, err := registry.Encode(rec); err != nil || string(again) != string(m[1]) {
		t.Errorf("we would write\n%s\nthe page has\n%s\nerror %v", again, m[1], err)
	}
}
