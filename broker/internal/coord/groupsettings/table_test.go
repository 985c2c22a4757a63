package groupsettings

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/registry"
)

func TestTableMakesStoredValuesSafe(t *testing.T) {
	limits := Standard()
	limits.Consumer.Session.Min = time.Second
	var log strings.Builder
	table := NewTable(limits, "/kc", slog.New(slog.NewTextHandler(&log, nil)))
	const defaults = "{45s 5s 1s}"
	apply := func(e registry.Event) { table.Apply(registry.Snapshot{}, []registry.Event{e}) }
	stored := func(key, config string) registry.Event {
		return registry.Event{KV: registry.KV{Key: key, Value: []byte(`{"version":1,"config":{` + config + `}}`)}}
	}
	const key, session, heartbeat, assignment = "/kc/config/groups/a%2Fb", `"` + SessionTimeout + `":`, `"` + HeartbeatInterval + `":`, `"` + AssignmentInterval + `":`
	for _, c := range []struct{ config, want, warning string }{
		{session + `"50000",` + heartbeat + `"6000",` + assignment + `"0"`, "{50s 6s 0s}", ""},
		{session + `"9223372036854775807",` + heartbeat + `"-5"`, "{1m0s 5s 1s}", "--group-consumer-max-session-timeout-ms"},
		{session + `"soon",` + heartbeat + `"6000"`, "{45s 6s 1s}", "soon"},
		{session + `"6000",` + heartbeat + `"6000",` + assignment + `"7"`, "{45s 5s 7ms}", "must be less than"},
		{session + `"3000",` + heartbeat + `"100"`, defaults, "5000 must be less than"}, // only once it is raised to the bound
		{session + `"50000","offsets.dual.commit":"perhaps"`, "{50s 5s 1s}", ""},
		{session + `"50000",` + heartbeat + `6000`, defaults, key},
		{`"offsets.dual.commit":"true"`, defaults, ""},
	} {
		log.Reset()
		apply(stored(key, c.config))
		if got := fmt.Sprint(table.Settings("a/b")); got != c.want || (len(table.Groups()) == 0) != (got == defaults) {
			t.Errorf("%s: got %s, want %s; listed are %q", c.config, got, c.want, table.Groups())
		}
		if !strings.Contains(log.String(), c.warning) || (log.Len() == 0) != (c.warning == "") {
			t.Errorf("%s: the log has %q, want %q", c.config, log.String(), c.warning)
		}
	}
	for _, key := range []string{key, "/kc/config/topics/t", "/kc/config/groups/%zz", "/kc/config/groups/g/below"} {
		apply(stored(key, session+`"50000"`))
	}
	apply(registry.Event{KV: registry.KV{Key: key}, Deleted: true})
	if got := fmt.Sprint(table.Settings("a/b")); got != defaults || len(table.Groups()) > 0 {
		t.Errorf("after the deletion: %s; listed are %q", got, table.Groups())
	}
}

func TestAwaitEndsWithTheRevisionOrTheContext(t *testing.T) {
	table := NewTable(Standard(), "", nil)
	done := make(chan error)
	go func() { done <- table.Await(t.Context(), 5) }()
	table.Apply(registry.Snapshot{Revision: 4}, nil)
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if err := table.Await(ended, 5); !errors.Is(err, context.Canceled) {
		t.Errorf("at revision 4: %v", err)
	}
	table.Apply(registry.Snapshot{Revision: 5}, nil)
	if err := <-done; err != nil {
		t.Errorf("at revision 5: %v", err)
	}
}
