//go:build integration

package broker

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/group/cutover"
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

func TestCutoverRemembersOldClients(t *testing.T) {
	playCases(t, map[string]func(*estate, *app){"after a restart": func(e *estate, a *app) {
		a.request(cutover.ActionTake)
		e.want("finished", e.finish().Finished, true)
		e.askAsOld(&kmsg.FetchRequest{ReplicaID: -1})
		time.Sleep(2 * time.Minute)
		e.restartAll()
		e.want("finish names the client", strings.Contains(fmt.Sprint(e.finish().Reasons), "--finding old-client --client old@"), true)
	}})
}
