package migrate_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

// still is a world in which nobody acts but the tool.
func still(t *testing.T) (*world, *migrate.Migrator) {
	w := newWorld(t, 1)
	w.quiet = true
	return w, w.migrator()
}

func texts(r *migrate.Result) []string {
	var list []string
	for _, v := range r.Partitions {
		list = append(list, v.Text())
	}
	return list
}

func equal(t *testing.T, what string, got, want []string) {
	t.Helper()
	if !slices.Equal(got, want) {
		t.Errorf("%s:\n got %q\nwant %q", what, got, want)
	}
}

func refusalsOf(r *migrate.Result) []string {
	var list []string
	for _, one := range r.Refusals {
		list = append(list, one.Name)
	}
	return list
}

// Field case 27: what is no position is reported, and neither written nor deleted. The
// rest is carried.
func TestNothingStaysNothing(t *testing.T) {
	w, m := still(t)
	w.setRegistry(0, 42)
	for n, text := range map[int32]string{2: "", 3: " ", 4: "-1", 5: "abc"} {
		w.putText(w.paths.Offset(w.partition(n)), text)
	}
	before, _, err := registry.List(t.Context(), w.st, w.paths.Offsets(), 0)
	if err != nil {
		t.Fatal(err)
	}
	r, err := m.Run(t.Context(), group, migrate.Migrate, migrate.Options{})
	if !errors.Is(err, migrate.ErrRefused) || !strings.Contains(err.Error(), "orders:3, orders:4, orders:5") {
		t.Errorf("got %v", err)
	}
	if want := map[int32]int64{0: 42}; !maps.Equal(w.topic[group], want) {
		t.Errorf("the topic has %v, want %v", w.topic[group], want)
	}
	after, _, err := registry.List(t.Context(), w.st, w.paths.Offsets(), 0)
	if err != nil || fmt.Sprint(after) != fmt.Sprint(before) {
		t.Errorf("the registry is not as it was: %v, %v", after, err)
	}
	var outcomes []string
	for _, v := range r.Partitions {
		outcomes = append(outcomes, fmt.Sprintf("%d %s", v.Partition, v.Outcome))
	}
	equal(t, "outcomes", outcomes, []string{"0 carried", "3 unusable", "4 unusable", "5 unusable"})
	if w.record().phase != registry.StorageDual {
		t.Errorf("phase %s: a group must not leave the registry while it holds what nobody could read", w.record().phase)
	}

	// Forced, the group goes on without them.
	if _, err := m.Run(t.Context(), group, migrate.Advance, migrate.Options{Force: migrate.Force{migrate.ByUnusable: true}}); !errors.Is(err, migrate.ErrUnusable) {
		t.Errorf("forced: %v", err)
	}
	if w.record().phase != registry.StorageTopic || len(w.topic[group]) != 1 {
		t.Errorf("forced: phase %s, the topic has %v", w.record().phase, w.topic[group])
	}
}

// Field case 28: a second run moves nothing back and says so; a group of another name
// gets the offsets that count, if nobody is alive.
func TestRunTwiceAndRename(t *testing.T) {
	w, m := still(t)
	w.setRegistry(0, 100)
	w.setRegistry(1, 200)
	r, err := m.Run(t.Context(), group, migrate.Migrate, migrate.Options{})
	if err != nil {
		t.Fatal(err)
	}
	equal(t, "first run", texts(r), []string{"orders:0 copied (none -> 100)", "orders:1 copied (none -> 200)"})
	w.setTopic(group, 0, 150)
	if r, err = m.Run(t.Context(), group, migrate.Migrate, migrate.Options{}); err != nil {
		t.Fatal(err)
	}
	equal(t, "second run", texts(r), []string{"orders:0 kept (150 >= 100)", "orders:1 kept (200 >= 200)"})
	if w.inTopic(group, 0) != 150 || w.inTopic(group, 1) != 200 {
		t.Errorf("the topic has %v", w.topic[group])
	}

	w.join()
	r, err = m.Copy(t.Context(), group, "g2", migrate.Options{})
	if !errors.Is(err, migrate.ErrRefused) || !slices.Equal(refusalsOf(r), []string{migrate.ByMembers}) || !strings.Contains(err.Error(), "m1") {
		t.Errorf("with a live member: %v, %v", refusalsOf(r), err)
	}
	w.die()
	revision := w.st.Revision()
	if r, err = m.Copy(t.Context(), group, "g2", migrate.Options{DryRun: true}); err != nil || w.st.Revision() != revision || len(w.topic["g2"]) > 0 {
		t.Errorf("dry run: %v, revision %d after %d, %v", err, w.st.Revision(), revision, w.topic["g2"])
	}
	equal(t, "dry run", texts(r), []string{"orders:0 copied (none -> 150)", "orders:1 copied (none -> 200)"})
	for range 2 {
		if _, err = m.Copy(t.Context(), group, "g2", migrate.Options{}); err != nil {
			t.Fatal(err)
		}
		if want := map[int32]int64{0: 150, 1: 200}; !maps.Equal(w.topic["g2"], want) {
			t.Errorf("g2 has %v, want %v", w.topic["g2"], want)
		}
	}
	if want := map[int32]int64{0: 150, 1: 200}; !maps.Equal(w.topic[group], want) || w.inRegistry(0) != 100 || w.inRegistry(1) != 200 {
		t.Errorf("g has changed: %v", w.topic[group])
	}
}

func TestCopyTakesTheEffectiveOffset(t *testing.T) {
	const none = offsets.None
	for name, c := range map[string]struct {
		phase                     string
		inRegistry, inTopic, want int64
	}{
		"only in the registry":      {"", 50, none, 50},
		"only in the topic":         {"", none, 85, 85},
		"migrated, and has run":     {registry.StorageTopic, 50, 80, 80},
		"migrated, and rewound":     {registry.StorageTopic, 55, 10, 10},
		"commits only to the topic": {"", 92, 112, 112},
		"rolled back, and rewound":  {registry.StorageRegistry, 10, 55, 10},
		"without any that counts":   {registry.StorageTopic, 50, none, none},
	} {
		w, m := still(t)
		if c.inRegistry != none {
			w.setRegistry(0, c.inRegistry)
		}
		if c.inTopic != none {
			w.setTopic(group, 0, c.inTopic)
		}
		if c.phase != "" {
			w.put(w.paths.Migration(), registry.MigrationRecord{Version: 1, Phase: c.phase, From: registry.StorageDual, Time: "1"})
		}
		_, err := m.Copy(t.Context(), group, "new", migrate.Options{})
		if got := w.inTopic("new", 0); got != c.want || errors.Is(err, migrate.ErrRefused) != (c.want == none) {
			t.Errorf("%s: copied %d, want %d; %v", name, got, c.want, err)
		}
	}
}

// A partition that nobody reads is carried both ways.
func TestF20IdlePartitionsAreCarried(t *testing.T) {
	w, m := still(t)
	w.join()
	w.setRegistry(7, 12)
	for _, c := range []migrate.Command{migrate.Migrate, migrate.Advance} {
		if _, err := m.Run(t.Context(), group, c, migrate.Options{}); err != nil {
			t.Fatal(err)
		}
	}
	if w.record().phase != registry.StorageTopic || w.inTopic(group, 7) != 12 {
		t.Errorf("phase %s, the topic has %d", w.record().phase, w.inTopic(group, 7))
	}
	w.setTopic(group, 7, 15)
	for range 2 {
		if _, err := m.Run(t.Context(), group, migrate.Rollback, migrate.Options{}); err != nil {
			t.Fatal(err)
		}
	}
	if w.record().phase != registry.StorageRegistry || w.inRegistry(7) != 15 {
		t.Errorf("phase %s, the registry has %d", w.record().phase, w.inRegistry(7))
	}
}

// Each refusal is named, changes nothing, and gives way only if it is named in turn.
func TestRefusals(t *testing.T) {
	type scene struct {
		name    string
		command migrate.Command
		set     func(w *world)
		want    string
		text    string
		forced  bool
	}
	pin := func(w *world, storage string) {
		w.join()
		w.members["m1"].phase, w.members["m1"].follows = storage, false
		w.tellStorage("m1")
	}
	for _, c := range []scene{
		{"a member that is set to the registry", migrate.Advance, func(w *world) { pin(w, registry.StorageRegistry) }, migrate.ByMembers, "member m1 is set to registry", true},
		{"a member that is set to the topic", migrate.Advance, func(w *world) { pin(w, registry.StorageTopic) }, migrate.ByMembers, "member m1 is set to topic", true},
		{"a member that is set to both, at the end", migrate.Advance, func(w *world) {
			pin(w, registry.StorageDual)
			w.declareDual(registry.StorageTopic)
		}, migrate.ByMembers, "member m1 is set to dual", true},
		{"a member that tells what cannot be read", migrate.Advance, func(w *world) {
			w.join()
			w.putText(w.paths.Storage("m1"), "{")
		}, migrate.ByMembers, "member m1", true},
		{"a reset that nobody has obeyed", migrate.Advance, func(w *world) {
			w.put(w.paths.Reset(w.partition(2)), registry.ResetRecord{Version: 1, Offset: 3})
		}, migrate.ByResets, "orders:2", true},
		{"a record that cannot be read", migrate.Advance, func(w *world) { w.putText(w.paths.Migration(), "abc") }, migrate.ByPhase, "migration", true},
		{"a record that leads nowhere", migrate.Advance, func(w *world) { w.declareDual("") }, migrate.ByPhase, "goes to", true},
		{"being rolled back", migrate.Migrate, func(w *world) { w.declareDual(registry.StorageRegistry) }, migrate.ByPhase, "being rolled back", false},
		{"no daemon", migrate.Advance, func(w *world) {
			w.txn(registry.Txn{Then: []registry.Op{registry.Delete(w.root.Broker(1))}})
		}, migrate.ByBrokers, "no daemon", false},
		{"no coordinator", migrate.Advance, func(w *world) { w.unreachable = errors.New("nobody answers") }, migrate.ByCoordinator, "nobody answers", false},
		{"an unknown group", migrate.Advance, func(w *world) {
			w.txn(registry.Txn{Then: []registry.Op{{Kind: registry.OpDelete, Key: w.paths.Prefix(), Prefix: true}}})
		}, migrate.ByGroup, "no such group", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			w, m := still(t)
			w.setRegistry(0, 5)
			c.set(w)
			revision := w.st.Revision()
			for _, dry := range []bool{true, false} {
				r, err := m.Run(t.Context(), group, c.command, migrate.Options{DryRun: dry})
				if !errors.Is(err, migrate.ErrRefused) || !strings.Contains(fmt.Sprint(err), c.text) || !slices.Equal(refusalsOf(r), []string{c.want}) {
					t.Errorf("dry %t: got %v, %v, want %s with %q", dry, refusalsOf(r), err, c.want, c.text)
				}
			}
			if w.st.Revision() != revision || w.writes > 0 {
				t.Error("a refused command has changed something")
			}
			force := migrate.Force{}
			for _, name := range migrate.Forceable() {
				force[name] = name != c.want && name != migrate.Backwards
			}
			if _, err := m.Run(t.Context(), group, c.command, migrate.Options{Force: force}); !errors.Is(err, migrate.ErrRefused) {
				t.Errorf("overridden by another name: %v", err)
			}
			force[c.want] = true
			_, err := m.Run(t.Context(), group, c.command, migrate.Options{Force: force})
			if c.forced != (err == nil) {
				t.Errorf("overridden: %v", err)
			}
		})
	}
}

func (w *world) declareDual(to string) {
	w.put(w.paths.Migration(), registry.MigrationRecord{Version: 1, Phase: registry.StorageDual, From: registry.StorageRegistry, To: to, Time: "1"})
}

// A member that comes between the last look and the record keeps the record from being
// written.
func TestMemberThatComesAtTheLastMoment(t *testing.T) {
	for _, key := range []string{"ids", "storage"} {
		w, m := still(t)
		w.setRegistry(0, 5)
		w.join()
		if _, err := m.Run(t.Context(), group, migrate.Migrate, migrate.Options{}); err != nil {
			t.Fatal(err)
		}
		came := false
		m.Store = &beforeTxn{m.Store, func(txn registry.Txn) {
			if came || txn.Then[0].Key != w.paths.Migration() {
				return
			}
			came = true
			id := "m1"
			if key == "ids" {
				w.join()
				id = "m2"
			}
			w.members[id].phase, w.members[id].follows = registry.StorageRegistry, false
			w.tellStorage(id)
		}}
		r, err := m.Run(t.Context(), group, migrate.Advance, migrate.Options{})
		if !errors.Is(err, migrate.ErrRefused) || !slices.Equal(refusalsOf(r), []string{migrate.ByMembers}) || w.record().phase != registry.StorageDual {
			t.Errorf("%s: got %v, phase %s", key, err, w.record().phase)
		}
	}
}

// A reset that is asked for between the last look and the record keeps the record from
// being written: its owner might obey it where the group was.
func TestResetThatComesAtTheLastMoment(t *testing.T) {
	w, m := still(t)
	w.setRegistry(0, 5)
	came := false
	m.Store = &beforeTxn{m.Store, func(txn registry.Txn) {
		if came || txn.Then[0].Key != w.paths.Migration() {
			return
		}
		came = true
		w.put(w.paths.Reset(w.partition(0)), registry.ResetRecord{Version: 1, Offset: 1, Time: "1", By: "test"})
	}}
	r, err := m.Run(t.Context(), group, migrate.Migrate, migrate.Options{})
	if !errors.Is(err, migrate.ErrRefused) || !slices.Equal(refusalsOf(r), []string{migrate.ByResets}) || w.record().phase != registry.StorageRegistry {
		t.Errorf("got %v, phase %s", err, w.record().phase)
	}
}

type beforeTxn struct {
	registry.Store
	call func(registry.Txn)
}

func (s *beforeTxn) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	s.call(t)
	return s.Store.Txn(ctx, t)
}

// Who tells of its storage and has not registered yet begins where it tells: it is waited
// for as the others are.
func TestWaitsForWhoIsAboutToRegister(t *testing.T) {
	w, m := still(t)
	w.setRegistry(0, 100)
	w.members["m1"] = &member{mode: w.record(), follows: true}
	w.tellStorage("m1") // it has told, and is not registered yet
	r, err := m.Run(t.Context(), group, migrate.Migrate, migrate.Options{})
	if err != nil || r.Phase != registry.StorageDual {
		t.Errorf("%v, phase %s: it begins in the registry", err, r.Phase)
	}
	if w.members["m1"].mode != w.record() {
		t.Errorf("it is in %v, the record in %v", w.members["m1"].mode, w.record())
	}
}

// An offset counts as carried also if its owner has copied it while the run waited.
func TestCarriedByMember(t *testing.T) {
	w, m := still(t)
	w.setRegistry(0, 5)
	w.join()
	m.Pause = func(context.Context) error {
		w.setTopic(group, 0, 5)
		w.obey()
		return nil
	}
	r, err := m.Run(t.Context(), group, migrate.Migrate, migrate.Options{})
	if err != nil {
		t.Fatal(err)
	}
	equal(t, "texts", texts(r), []string{"orders:0 copied (none -> 5)"})
}

// A run that is interrupted says that it can be run again, and for whom it was waiting.
func TestInterrupted(t *testing.T) {
	w, m := still(t)
	w.setRegistry(0, 5)
	w.join()
	ctx, cancel := context.WithCancel(t.Context())
	m.Pause = func(context.Context) error { cancel(); return ctx.Err() }
	_, err := m.Run(ctx, group, migrate.Migrate, migrate.Options{})
	if !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "run it again") || !strings.Contains(err.Error(), "m1 has not applied") {
		t.Errorf("got %v", err)
	}
}

// A run waits for members that follow and have not obeyed, and says for whom when the
// time is over. A member that tells nothing is not waited for.
func TestWaitsForMembers(t *testing.T) {
	w, m := still(t)
	w.setRegistry(0, 5)
	w.join()
	w.join()
	w.txn(registry.Txn{Then: []registry.Op{registry.Delete(w.paths.Storage("m2"))}})
	ctx, cancel := context.WithCancelCause(t.Context())
	pauses := 0
	m.Pause = func(context.Context) error {
		if pauses++; pauses == 3 {
			cancel(migrate.ErrUnfinished)
		}
		return ctx.Err()
	}
	r, err := m.Run(ctx, group, migrate.Migrate, migrate.Options{})
	if !errors.Is(err, migrate.ErrUnfinished) || !strings.Contains(err.Error(), "m1 has not applied") || w.writes > 0 {
		t.Errorf("got %v, %d writes", err, w.writes)
	}
	equal(t, "silent", r.Silent, []string{"m2"})
	s, err := m.Status(t.Context(), group)
	if err != nil {
		t.Fatal(err)
	}
	if s.Phase != registry.StorageDual || *s.To != registry.StorageTopic || *s.Members[0].Obeys || s.Members[1].Storage != nil ||
		s.Next[0].Ready || !strings.Contains(s.Next[0].Missing[0], "m1") {
		t.Errorf("status %+v", s)
	}
	m = w.migrator()
	if _, err := m.Run(t.Context(), group, migrate.Migrate, migrate.Options{}); err != nil || w.inTopic(group, 0) != 5 {
		t.Errorf("run again: %v, %d", err, w.inTopic(group, 0))
	}
	if s, err = m.Status(t.Context(), group); err != nil || !s.Next[0].Ready {
		t.Errorf("all have obeyed: %v, %+v", err, s.Next)
	}
}

// Offsets go back only if that is named, and not under live members.
func TestBackwards(t *testing.T) {
	w, m := still(t)
	w.setRegistry(0, 100)
	w.setTopic(group, 0, 150)
	if r, err := m.Run(t.Context(), group, migrate.Migrate, migrate.Options{}); err != nil || texts(r)[0] != "orders:0 kept (150 >= 100)" {
		t.Errorf("got %v, %v", texts(r), err)
	}
	w.put(w.paths.Migration(), registry.MigrationRecord{Version: 1, Phase: registry.StorageRegistry, From: registry.StorageDual, Time: "1"})
	w.loose = true
	force := migrate.Options{Force: migrate.Force{migrate.Backwards: true}}
	w.join()
	if r, err := m.Run(t.Context(), group, migrate.Migrate, force); !errors.Is(err, migrate.ErrRefused) || refusalsOf(r)[0] != migrate.ByBackwards {
		t.Errorf("with a member: %v", err)
	}
	w.die()
	if r, err := m.Run(t.Context(), group, migrate.Migrate, force); err != nil || texts(r)[0] != "orders:0 copied (150 -> 100)" {
		t.Errorf("got %v, %v", texts(r), err)
	}
	if w.inTopic(group, 0) != 100 {
		t.Errorf("the topic has %d", w.inTopic(group, 0))
	}
}

// In phase topic the registry is of the past: nothing of it is carried, also where the
// topic was moved back since.
func TestRegistryOfThePastIsNotCarried(t *testing.T) {
	w, m := still(t)
	w.setRegistry(0, 100)
	if _, err := m.Run(t.Context(), group, migrate.Migrate, migrate.Options{}); err != nil {
		t.Fatal(err)
	}
	w.setTopic(group, 0, 50)
	r, err := m.Run(t.Context(), group, migrate.Migrate, migrate.Options{})
	if err != nil || w.inTopic(group, 0) != 50 {
		t.Errorf("got %v, the topic has %d", err, w.inTopic(group, 0))
	}
	equal(t, "texts", texts(r), []string{"orders:0 skipped (50 < 100): the group no longer uses that offset"})
}

// What was read of a topic is not carried to another one of its name.
func TestTopicMadeAnewMeanwhile(t *testing.T) {
	w, m := still(t)
	w.setTopic(group, 0, 50)
	w.put(w.paths.Migration(), registry.MigrationRecord{Version: 1, Phase: registry.StorageTopic, From: registry.StorageDual, Time: "1"})
	m.Store = &beforeTxn{m.Store, func(txn registry.Txn) {
		if txn.Then[0].Kind != registry.OpTxn {
			return
		}
		delete(w.topic[group], 0) // as the daemons do with what was committed for it
		kv := w.get(w.root.Topic("orders"))
		w.txn(registry.Txn{Then: []registry.Op{registry.Delete(kv.Key)}})
		w.putText(kv.Key, string(kv.Value))
	}}
	r, err := m.Run(t.Context(), group, migrate.Rollback, migrate.Options{})
	if err != nil || w.inRegistry(0) != offsets.None {
		t.Errorf("%v: the registry has %d; %v", err, w.inRegistry(0), texts(r))
	}
}

// Offsets of partitions that are not there are named and left alone.
func TestPartitionsThatAreGone(t *testing.T) {
	w, m := still(t)
	w.setRegistry(0, 5)
	for _, p := range []registry.Partition{{Topic: "orders", Home: 7, Number: 1}, {Topic: "orders", Home: 1, Number: 77}, {Topic: "gone", Home: 1, Number: 0}} {
		w.putText(w.paths.Offset(p), "9")
	}
	w.setTopic(group, 88, 9)
	r, err := m.Run(t.Context(), group, migrate.Migrate, migrate.Options{})
	if err != nil {
		t.Fatal(err)
	}
	equal(t, "texts", texts(r), []string{"gone:0 skipped: there is no such partition", "orders:0 copied (none -> 5)", "orders:1 skipped: there is no such partition",
		"orders:77 skipped: there is no such partition", "orders:88 skipped: there is no such partition"})
	if w.inTopic(group, 1) != offsets.None || w.inTopic(group, 77) != offsets.None {
		t.Errorf("the topic has %v", w.topic[group])
	}
}

// The steps that the documentation of Kafka 0.8.2 has need no record: status says at
// each what is to be done, and what is missing.
func TestDocumentedStepsOf082(t *testing.T) {
	w, m := still(t)
	w.setRegistry(0, 5)
	w.setRegistry(7, 3)
	w.join()
	w.join()
	set := func(id, storage string) {
		w.members[id].phase, w.members[id].follows = storage, false
		w.tellStorage(id)
	}
	says := func(want string) {
		t.Helper()
		s, err := m.Status(t.Context(), group)
		if err != nil {
			t.Fatal(err)
		}
		if got := strings.Join(s.Notes, "\n"); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	set("m1", registry.StorageRegistry)
	set("m2", registry.StorageRegistry)
	says("restart each with offsets.storage=kafka and dual.commit.enabled=true")
	set("m1", registry.StorageDual)
	says("restart with offsets.storage=kafka and dual.commit.enabled=true: member m2")
	set("m2", registry.StorageDual)
	w.setTopic(group, 0, 5)
	says("the topic is behind on orders:7: do not continue")
	if _, err := m.Run(t.Context(), group, migrate.Migrate, migrate.Options{}); err != nil {
		t.Fatal(err) // it carries what is idle, and members that are set to both fit
	}
	w.txn(registry.Txn{Then: []registry.Op{registry.Delete(w.paths.Migration())}})
	says("the topic holds everything: restart each with dual.commit.enabled=false")
	set("m1", registry.StorageTopic)
	says("restart with dual.commit.enabled=false: member m2")
	set("m2", registry.StorageTopic)
	says("all members are set to the topic")
	set("m2", registry.StorageRegistry)
	says("members do not see each other's commits: set to the registry: m2; set to the topic: m1")
}

// What only looks does not ask for a coordinator of a cluster that has none, since that
// would create the topic.
func TestLookingDoesNotCreateTheTopic(t *testing.T) {
	w, m := still(t)
	w.setRegistry(0, 5)
	w.txn(registry.Txn{Then: []registry.Op{registry.Delete(w.root.Topic("__consumer_offsets"))}})
	w.unreachable = errors.New("asked for")
	if r, err := m.Run(t.Context(), group, migrate.Migrate, migrate.Options{DryRun: true}); err != nil || texts(r)[0] != "orders:0 copied (none -> 5)" {
		t.Errorf("dry run: %v", err)
	}
	if s, err := m.Status(t.Context(), group); err != nil || !s.Next[0].Ready {
		t.Errorf("status: %v", err)
	}
	if _, err := m.Run(t.Context(), group, migrate.Migrate, migrate.Options{}); !errors.Is(err, migrate.ErrRefused) {
		t.Errorf("run: %v", err)
	}
	w.unreachable = nil
	if _, err := m.Run(t.Context(), group, migrate.Migrate, migrate.Options{}); err != nil || w.inTopic(group, 0) != 5 {
		t.Errorf("run: %v, %d", err, w.inTopic(group, 0))
	}
}

// busyTopic lets others commit before each write of the tool.
type busyTopic struct {
	*world
	commit func()
}

func (b busyTopic) Commit(ctx context.Context, g string, writes []migrate.Write) ([]error, error) {
	b.commit()
	return b.world.Commit(ctx, g, writes)
}

// The topic is always one commit behind. The step ends once it has what the registry had at first.
func TestCommitsUnderWayDoNotHoldUpAStep(t *testing.T) {
	w, m := still(t)
	w.setRegistry(0, 10)
	w.setTopic(group, 0, 7)
	m.Topic = busyTopic{w, func() {
		if w.inTopic(group, 0) > 20 {
			t.Fatal("the step does not end")
		}
		w.setTopic(group, 0, w.inTopic(group, 0)+1)
		if w.inTopic(group, 0) == w.inRegistry(0) {
			w.setRegistry(0, w.inRegistry(0)+1)
		}
	}}
	r, err := m.Run(t.Context(), group, migrate.Migrate, migrate.Options{})
	if got := w.inTopic(group, 0); err != nil || r.Phase != registry.StorageTopic || got != 10 {
		t.Errorf("the topic has %d, want 10: %v, %+v", got, err, r)
	}
}

func TestMisspelledRootIsRefused(t *testing.T) {
	w, m := still(t)
	w.setRegistry(0, 42)
	m.Root += "/"
	o := migrate.Options{Force: migrate.Force{migrate.ByGroup: true}}
	errs := map[string]error{}
	_, errs["Status"] = m.Status(t.Context(), group)
	_, errs["Copy"] = m.Copy(t.Context(), group, "other", o)
	_, errs["Run"] = m.Run(t.Context(), group, migrate.Migrate, o)
	for call, err := range errs {
		if !strings.Contains(fmt.Sprint(err), "misspelled") {
			t.Errorf("%s: got %v", call, err)
		}
	}
	// One key would make members accept that spelling.
	if kvs, _, err := registry.List(t.Context(), w.st, m.Root.Prefix(), 0); err != nil || len(kvs) > 0 {
		t.Errorf("the misspelled root has %d keys: %v", len(kvs), err)
	}
}

// The successor may have the same settings, so a reserved place still counts.
func TestRefusalNamesAReservedPlace(t *testing.T) {
	w, m := still(t)
	w.setRegistry(0, 42)
	w.putText(w.paths.ID("a"), `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1","obeys":true,"reserved":"2"}`)
	w.putText(w.paths.Storage("a"), `{"version":1,"offsets":"registry","follows":false,"revision":"0","timestamp":"1"}`)
	_, err := m.Run(t.Context(), group, migrate.Migrate, migrate.Options{})
	if !errors.Is(err, migrate.ErrRefused) || !strings.Contains(err.Error(), "a (stopped, with its place reserved; muster groups drain g a ends that)") {
		t.Error(err)
	}
}

func TestMigrationLeavesCheckpointsAlone(t *testing.T) {
	w, m := still(t)
	if _, err := registry.CreateTopic(t.Context(), w.st, m.Root, registry.TopicSpec{Name: "shards", Partitions: 2, NoLog: true}, nil); err != nil {
		t.Fatal(err)
	}
	key := w.paths.Offset(registry.Partition{Topic: "shards", Number: 1})
	w.putText(key, "9")
	w.setRegistry(0, 42)
	before := fmt.Sprint(w.get(key))
	check := func(r *migrate.Result, err error) {
		t.Helper()
		if err != nil || fmt.Sprint(w.get(key)) != before || !maps.Equal(w.topic[group], map[int32]int64{0: 42}) {
			t.Fatalf("%v: %v; the key is %v, and the topic has %v", r, err, w.get(key), w.topic[group])
		}
	}
	check(m.Run(t.Context(), group, migrate.Migrate, migrate.Options{}))
	check(m.Run(t.Context(), group, migrate.Rollback, migrate.Options{}))
	check(m.Run(t.Context(), group, migrate.Rollback, migrate.Options{}))
}
