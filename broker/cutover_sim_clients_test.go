//go:build integration

package broker

import (
	"strings"
	"testing"

	"github.com/muster-io/muster/registry"
)

func TestCutoverAnnouncesItsFlag(t *testing.T) {
	playCases(t, map[string]func(*estate, *app){"in the daemon's record": func(e *estate, _ *app) {
		for _, flag := range []bool{true, false} {
			e.setFlag(flag)
			kv, _, err := registry.GetKey(e.ctx, e.store, registry.Root("").Broker(1))
			e.must(err)
			e.want("the flag is announced", strings.Contains(string(kv.Value), `"zookeeper_from":true`), flag)
		}
	}})
}
