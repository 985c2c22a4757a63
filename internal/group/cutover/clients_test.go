package cutover

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry/memory"
)

type clientRig struct {
	*testing.T
	st *memory.Store
}

func (r clientRig) see(names ...string) {
	r.Helper()
	seen := map[string]time.Time{}
	for _, name := range names {
		seen[name] = time.Now()
	}
	if err := StoreOldClients(r.Context(), r.st, "", seen); err != nil {
		r.Fatal(err)
	}
}

func (r clientRig) stored() []OldClient {
	r.Helper()
	list, err := ReadOldClients(r.Context(), r.st, "")
	if err != nil {
		r.Fatal(err)
	}
	return list
}

func withClients(t *testing.T, play func(clientRig)) {
	bubble.Test(t, func(t *testing.T) { play(clientRig{t, memory.New()}) })
}

func TestBusyOldClientIsWrittenOnceAnHourAndCountsForEightDays(t *testing.T) {
	withClients(t, func(r clientRig) {
		before := r.st.Revision()
		for range 180 {
			time.Sleep(time.Minute)
			r.see("a@h")
		}
		if writes := r.st.Revision() - before; writes != 3 {
			r.Errorf("%d writes in three hours", writes)
		}
		const days = 8 * 24 * time.Hour
		if c := r.stored()[0]; !c.Counts(time.Now().Add(days)) || c.Counts(time.Now().Add(days+time.Hour)) {
			r.Errorf("the client does not count for eight days: %+v", c)
		}
	})
}

func TestOldClientsAreBoundedAndExpire(t *testing.T) {
	withClients(t, func(r clientRig) {
		var names []string
		for i := range MaxOldClients + 50 {
			names = append(names, ClientName(fmt.Sprint("job-", i), "h"))
		}
		r.see(names...)
		if list := r.stored(); len(list) != MaxOldClients+1 || list[MaxOldClients].Name != FurtherClients {
			r.Fatalf("%d clients are stored, and the last is %s", len(list), list[len(list)-1].Name)
		}
		again := r.stored()[0].Name
		time.Sleep(9 * 24 * time.Hour)
		r.see(again)
		if list := r.stored(); len(list) != 1 || list[0].Name != again || !list[0].Counts(time.Now()) {
			r.Errorf("after nine days, the registry has %d clients", len(list))
		}
	})
}

func TestAnyClientIDHasAPlainName(t *testing.T) {
	withClients(t, func(r clientRig) {
		for _, id := range []string{"", "a/b c,d", "%2F", "\x00\xff\n\x1b[2J", "..", strings.Repeat("é", 20_000)} {
			name := ClientName(id, "fe80::1%eth0")
			r.see(name)
			found := false
			for _, c := range r.stored() {
				found = found || c.Name == name
			}
			if !found || len(name) > 1000 || strings.ContainsFunc(name, func(c rune) bool { return c <= ' ' || c > '~' }) {
				r.Errorf("id %.40q has the name %.80q; it is stored: %v", id, name, found)
			}
		}
	})
}
