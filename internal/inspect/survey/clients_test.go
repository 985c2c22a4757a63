package survey

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/kafka/usage"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// judgeClients returns what Finish says of clients in a world, with the default of --idle-after unless a fact changes it.
func judgeClients(t *testing.T, given fact, daemonStarted time.Time, clients ...cutover.Client) *Ending {
	t.Helper()
	r, err := newWorld(idleAfter(cutover.ClientLasts), given).result(Options{})
	if err != nil {
		t.Fatal(err)
	}
	e := &Ending{}
	e.addClients(r, clients, daemonStarted)
	return e
}

func idleAfter(d time.Duration) fact { return func(w *world) { w.idleAfter = d } }

func TestWhichClientsNeedMuster(t *testing.T) {
	type client = cutover.Client
	move := newWorld().now.Add(-30 * time.Minute)
	before, after := move.Add(-time.Second), move.Add(time.Millisecond)
	moved := all(arrived, copies(func(c *cutover.Copies) { c.Moves[0].Time = move }))
	unrecorded := all(kafkaClient, kafkaOffset(70))
	g := []string{"g"}
	for _, c := range []struct {
		name      string
		given     fact
		client    client
		restarted time.Time
		want      string // the role; empty if the client needs no acceptance
	}{
		{name: "a consumer with its group's name as id", given: moved, client: client{Name: "g@h", Read: true, Old: true, LastSeen: before}},
		{name: "a member with any id", given: moved, client: client{Name: "x@h", Read: true, Groups: g, LastSeen: before}},
		{name: "a consumer, after a restart of the daemon", given: moved, client: client{Name: "g@h", Read: true, LastSeen: before}, restarted: after},
		{name: "a client that has only committed", given: dual, client: client{Name: "x@h", Groups: g, LastSeen: after}},
		{name: "an accepted producer", given: moved, client: client{Name: "x@h", Wrote: true, LastSeen: after, Accepted: &cutover.Acceptance{}}},
		{name: "a consumer that has read since the move", given: moved, client: client{Name: "g@h", Read: true, LastSeen: after}, want: RoleReader},
		{name: "a consumer that has written", given: moved, client: client{Name: "g@h", Read: true, Wrote: true, LastSeen: before}, want: RoleProducer},
		{name: "a record without a role", given: moved, client: client{Name: "g@h", MayHaveWritten: true, LastSeen: before}, want: RolePossibleProducer},
		{name: "a standalone consumer", given: moved, client: client{Name: "g-export@h", Read: true, LastSeen: before}, want: RoleReader},
		{name: "an id that begins like a name", given: moved, client: client{Name: "g@x@h", Read: true, LastSeen: before}, want: RoleReader},
		{name: "an old monitor", given: moved, client: client{Name: "x@h", Old: true, LastSeen: before}, want: RoleOther},
		{name: "a member of a second group", given: moved, client: client{Name: "g@h", Read: true, Groups: []string{"f"}, LastSeen: before}, want: RoleReader},
		{name: "a member of too many groups", given: moved, client: client{Name: "g@h", Read: true, MoreGroups: true, LastSeen: before}, want: RoleReader},
		{name: "the overflow", given: moved, client: client{Name: cutover.FurtherClients, Read: true, LastSeen: before}, want: RoleReader},
		{name: "a job of an idle group at Muster", given: dual, client: client{Name: "g@h", Read: true, LastSeen: before}, want: RoleReader},
		{name: "a job of a group that is back at Muster", given: all(dual, movedToKafka(""), copies(func(c *cutover.Copies) { c.Moves[0].Time, c.AtKafka = move, false })),
			client: client{Name: "g@h", Read: true, LastSeen: before}, want: RoleReader},
		{name: "a job of a group that a tool has reset at Kafka", given: all(dual, movedToKafka(cutover.NoMember), copies(func(c *cutover.Copies) { c.Moves[0].Time = move })),
			client: client{Name: "g@h", Read: true, LastSeen: before}, want: RoleReader},

		{name: "a member before an unrecorded move", given: unrecorded, client: client{Name: "x@h", Read: true, Groups: g, LastInGroup: before, LastSeen: after}},
		{name: "a reader after an unrecorded move", given: unrecorded,
			client: client{Name: "x@h", Read: true, Groups: g, LastInGroup: before, LastSeen: after.Add(time.Minute)}, want: RoleReader},
		{name: "a job whose offsets are in Kafka", given: all(visited, kafkaOffset(70)),
			client: client{Name: "x@h", Read: true, Groups: g, LastInGroup: before, LastSeen: before}, want: RoleReader},

		{name: "a weekly producer", given: moved, client: client{Name: "x@h", Wrote: true, LastSeen: move.Add(-7 * 24 * time.Hour)}, want: RoleProducer},
		{name: "a producer beyond --idle-after", given: all(moved, idleAfter(time.Minute)), client: client{Name: "x@h", Wrote: true, LastSeen: move}},
		{name: "an old producer beyond --idle-after", given: all(moved, idleAfter(time.Minute)),
			client: client{Name: "x@h", Wrote: true, Old: true, LastSeen: move}, want: RoleProducer},
		{name: "a producer whose last requests a restart may have lost", given: all(moved, idleAfter(10*time.Minute)),
			client: client{Name: "x@h", Wrote: true, LastSeen: move}, restarted: move.Add(25 * time.Minute), want: RoleProducer},
	} {
		e := judgeClients(t, c.given, c.restarted, c.client)
		var got string
		for _, named := range e.Clients {
			got += named.Role
		}
		if got != c.want || len(e.Reasons) != len(e.Clients) {
			t.Errorf("%s: got the role %q, want %q; the reasons are %q", c.name, got, c.want, e.Reasons)
		}
	}
}

func TestProducersComeFirstAndAreNeverLeftOut(t *testing.T) {
	st, now := memory.New(), time.Now().UTC()
	var seen []cutover.Client
	for i := range 30 {
		seen = append(seen, cutover.Client{Name: fmt.Sprint("a", i, "@h"), Read: true, LastSeen: now}, cutover.Client{Name: fmt.Sprint("z", i, "@h"), Wrote: true, LastSeen: now})
	}
	seen = append(seen, cutover.Client{Name: cutover.FurtherClients, Read: true, LastSeen: now})
	released := registry.Put("/cluster/cutover/clients/a0@h", fmt.Appendf(nil, `{"version":1,"last_seen":%q}`, now.Format(time.RFC3339)), 0)
	if err := cmp.Or(cutover.StoreClients(t.Context(), st, "", seen, 0), cutover.WriteAll(t.Context(), st, []registry.Op{released})); err != nil {
		t.Fatal(err)
	}
	judge := func() *Ending {
		clients, err := readClients(t.Context(), st, "", nil)
		if err != nil {
			t.Fatal(err)
		}
		return judgeClients(t, func(w *world) { w.now = now }, time.Time{}, clients...)
	}
	e := judge()
	var got []string
	for _, reason := range e.Reasons {
		got = append(got, strings.Fields(reason)[0])
	}
	want := slices.Concat(slices.Repeat([]string{"producer"}, 30), []string{"possible"}, slices.Repeat([]string{"reader"}, namedReaders), []string{"a", "30"})
	if last := e.Reasons[len(e.Reasons)-1]; !slices.Equal(got, want) || len(e.Clients) != 61 || strings.Contains(last, "accept") || len(e.Warnings) != 1 {
		t.Fatalf("got %q and the warnings %q", e.Reasons, e.Warnings)
	}

	d := Decision{Finding: cutover.OldClientFinding}
	for _, c := range e.Clients[:31] {
		d.Items = append(d.Items, c.Name)
	}
	if _, err := AcceptClients(t.Context(), st, "", nil, d); err != nil {
		t.Fatal(err)
	}
	if e = judge(); len(e.Clients) != 30 || !strings.HasSuffix(e.Reasons[len(e.Reasons)-1], acceptClients) {
		t.Errorf("without the producers: %q", e.Reasons)
	}
}

func TestAcceptanceCoversTheRequestsThatOnlyADaemonKnows(t *testing.T) {
	st, now := memory.New(), time.Now().UTC()
	store := func(at time.Time) cutover.Client {
		err := cutover.StoreClients(t.Context(), st, "", []cutover.Client{{Name: "a@h", Wrote: true, LastSeen: at}}, cutover.RewriteAfter)
		list, failed := cutover.ReadClients(t.Context(), st, "")
		if err := cmp.Or(err, failed); err != nil {
			t.Fatal(err)
		}
		return list[0]
	}
	store(now.Add(-time.Minute))
	daemons := []doctor.BrokerClients{{Report: &usage.Report{Latest: map[string]usage.Latest{"a@h": {Request: now}}}}}
	if _, err := AcceptClients(t.Context(), st, "", daemons, Decision{Finding: cutover.OldClientFinding}); err != nil {
		t.Fatal(err)
	}
	if store(now).Accepted == nil || store(now.Add(time.Millisecond)).Accepted != nil {
		t.Error("the acceptance does not last exactly until the next request")
	}
}

func TestDaemonWithUnknownClientsFailsFinish(t *testing.T) {
	e, none := &Ending{}, map[string]usage.Latest{}
	e.addDaemons([]doctor.BrokerClients{{ID: 1, Report: &usage.Report{Latest: none, Since: time.Now()}}, {ID: 2, Trouble: new("refused")},
		{ID: 3, Report: &usage.Report{Latest: none, Unsaved: "full"}}, {ID: 4, Report: &usage.Report{}}})
	want := []string{"the clients of daemon 2 are unknown: refused", "the clients of daemon 3 are unknown: it cannot store them: full",
		"the clients of daemon 4 are unknown: its release stores only those that Kafka 4 would refuse; upgrade it"}
	if !slices.Equal(e.Reasons, want) {
		t.Errorf("got %q", e.Reasons)
	}
}
