package offsets_test

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/muster-io/muster/internal/testkit/offsetstest"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func withDual(t *testing.T, test func(t *testing.T, c *offsetstest.Coordinator, o *offsets.Dual, st *memory.Store)) {
	t.Helper()
	withTopic(t, func(t *testing.T, c *offsetstest.Coordinator, topic *offsets.Topic, st *memory.Store) {
		test(t, c, offsets.NewDual(offsets.NewRegistry(st, group), topic), st)
	})
}

func inRegistry(t *testing.T, st registry.Store, n int) int64 {
	t.Helper()
	return value(t, offsets.NewRegistry(st, group), n)
}

// The larger of both counts, none being less than any; and what the owner commits is in
// both then, also a smaller one.
func TestDualReadsTheMaximumAndWritesBoth(t *testing.T) {
	const none = offsets.None
	for _, c := range []struct{ registry, topic, want int64 }{
		{none, none, none}, {100, none, 100}, {none, 100, 100}, {100, 150, 150}, {150, 100, 150}, {0, none, 0}, {none, 0, 0}, {7, 7, 7},
	} {
		t.Run(fmt.Sprint(c.registry, " ", c.topic), func(t *testing.T) {
			withDual(t, func(t *testing.T, co *offsetstest.Coordinator, o *offsets.Dual, st *memory.Store) {
				token := own(t, st, 0)
				if c.registry != none {
					write(t, st, registry.Put(group.Offset(partition(0)), registry.FormatOffset(c.registry), 0))
				}
				co.Set("orders", 0, c.topic)
				got, err := o.Fetch(t.Context(), claims(token, 0))
				if err != nil || got[0].Err != nil || got[0].Offset != c.want {
					t.Fatal(got, err)
				}
				for _, offset := range []int64{max(c.want, 0), 5} { // the same, and a rewind
					out, err := o.Commit(t.Context(), []offsets.Commit{{Partition: partition(0), Offset: offset, Token: token, Previous: got[0].Revision}})
					if err != nil || !out[0].Stored || out[0].Now.Offset != offset {
						t.Fatal(out, err)
					}
					got[0].Position = out[0].Now
					if r, to := inRegistry(t, st, 0), co.Offset("orders", 0); r != offset || to != offset {
						t.Errorf("committed %d: registry %d, topic %d", offset, r, to)
					}
				}
			})
		})
	}
}

// What cannot be read in one store may be the larger, so that it is not passed over.
func TestDualFetchErrors(t *testing.T) {
	withDual(t, func(t *testing.T, c *offsetstest.Coordinator, o *offsets.Dual, st *memory.Store) {
		write(t, st, registry.Put(group.Offset(partition(0)), []byte("42"), 0))
		write(t, st, registry.Put(group.Offset(partition(1)), []byte("garbage"), 0))
		c.Set("orders", 1, 42)
		c.Script(fetchKey, offsetstest.Answer{Codes: map[registry.TopicPartition]int16{{Topic: "orders", Number: 0}: 3}})
		got, err := o.Fetch(t.Context(), claims(5, 0, 1, 2))
		if err != nil || got[0].Err == nil || got[1].Err == nil || got[2].Err != nil || got[2].Offset != offsets.None {
			t.Error(got, err)
		}
		st.SetHooks(memory.Hooks{Before: func(context.Context, string) error { return errors.New("fails in this test") }})
		if got, err := o.Fetch(t.Context(), claims(5, 0)); err == nil {
			t.Error(got)
		}
	})
}

// Stored is what both hold. What one store refused or failed is not, and the next
// attempt has the revision from which it can be made.
func TestDualCommitIsInBothOrNotAcknowledged(t *testing.T) {
	withDual(t, func(t *testing.T, c *offsetstest.Coordinator, o *offsets.Dual, st *memory.Store) {
		commit := offsets.Commit{Partition: partition(0), Offset: 10, Token: own(t, st, 0)}
		attempt := func() offsets.Outcome {
			out, err := o.Commit(t.Context(), []offsets.Commit{commit})
			if err != nil || len(out) != 1 {
				t.Fatal(out, err)
			}
			return out[0]
		}
		// The topic fails, though the registry has it.
		for _, a := range []offsetstest.Answer{{Code: 16}, {Cut: true}, {Cut: true, Done: true}} {
			c.Script(commitKey, a)
			out := attempt()
			if out.Stored || out.Fenced || out.Err == nil || inRegistry(t, st, 0) != commit.Offset {
				t.Fatalf("%+v: %+v", a, out)
			}
			commit.Offset++
			commit.Previous = out.Now.Revision
		}
		// The registry's answer is lost, though it has it; so the next attempt finds its own.
		lost := errors.New("lost in this test")
		st.SetHooks(memory.Hooks{After: func(context.Context, string) error { return lost }})
		if out := attempt(); out.Stored || !errors.Is(out.Err, lost) {
			t.Fatalf("%+v", out)
		}
		st.SetHooks(memory.Hooks{})
		out := attempt()
		if !out.Stored || out.Now.Revision == 0 || inRegistry(t, st, 0) != 13 || c.Offset("orders", 0) != 13 {
			t.Fatalf("%+v", out)
		}
		// Another writer in the registry: the next attempt is made from there.
		commit.Offset, commit.Previous = 14, out.Now.Revision
		write(t, st, registry.Put(group.Offset(partition(0)), []byte("3"), 0))
		if out = attempt(); out.Stored || out.Err != nil || out.Now.Offset != 3 {
			t.Fatalf("%+v", out)
		}
		commit.Previous = out.Now.Revision
		if out = attempt(); !out.Stored || inRegistry(t, st, 0) != 14 {
			t.Fatalf("%+v", out)
		}
	})
}

// A commit is fenced when either store says so.
func TestDualFenced(t *testing.T) {
	withDual(t, func(t *testing.T, c *offsetstest.Coordinator, o *offsets.Dual, st *memory.Store) {
		old := own(t, st, 0, 1)
		c.Script(commitKey, offsetstest.Answer{Codes: map[registry.TopicPartition]int16{{Topic: "orders", Number: 1}: 22}})
		write(t, st, registry.Delete(group.Owner(partition(0))))
		first := old - 1
		out, err := o.Commit(t.Context(), []offsets.Commit{{Partition: partition(0), Offset: 1, Token: first}, {Partition: partition(1), Offset: 1, Token: old}})
		if err != nil || !out[0].Fenced || !out[1].Fenced || out[0].Stored || out[1].Stored {
			t.Error(out, err)
		}
	})
}

// The start that a former owner names does not land in the topic either, though its
// successor keeps offsets in the registry alone and has shut nobody out there.
func TestDualStartOfAFormerOwner(t *testing.T) {
	withDual(t, func(t *testing.T, c *offsetstest.Coordinator, o *offsets.Dual, st *memory.Store) {
		old := own(t, st, 0)
		if _, err := o.Fetch(t.Context(), claims(old, 0)); err != nil {
			t.Fatal(err)
		}
		write(t, st, registry.Delete(group.Owner(partition(0))))
		own(t, st, 0)
		out, err := o.Commit(t.Context(), []offsets.Commit{{Partition: partition(0), Offset: 8, Token: old}})
		if err != nil || !out[0].Fenced || c.Offset("orders", 0) != offsets.None {
			t.Errorf("%v, %v; the topic has %d", out, err, c.Offset("orders", 0))
		}
	})
}

// F-19, in both stores: after a successor has read, nothing of its predecessor lands.
func TestF19NothingLandsAfterTheSuccessorHasRead(t *testing.T) {
	withDual(t, func(t *testing.T, c *offsetstest.Coordinator, o *offsets.Dual, st *memory.Store) {
		old := own(t, st, 0)
		out, err := o.Commit(t.Context(), []offsets.Commit{{Partition: partition(0), Offset: 10, Token: old}})
		if err != nil || !out[0].Stored {
			t.Fatal(out, err)
		}
		write(t, st, registry.Delete(group.Owner(partition(0))))
		next := own(t, st, 0)
		if got, err := o.Fetch(t.Context(), claims(next, 0)); err != nil || got[0].Offset != 10 {
			t.Fatal(got, err)
		}
		out, err = o.Commit(t.Context(), []offsets.Commit{{Partition: partition(0), Offset: 20, Token: old, Previous: out[0].Now.Revision}})
		if err != nil || !out[0].Fenced || inRegistry(t, st, 0) != 10 || c.Offset("orders", 0) != 10 {
			t.Error(out, err)
		}
	})
}
