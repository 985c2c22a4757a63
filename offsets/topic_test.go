package offsets_test

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/offsetstest"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// withTopic runs a test of a Topic and a coordinator that answers as it is told, on a
// virtual clock.
func withTopic(t *testing.T, test func(t *testing.T, c *offsetstest.Coordinator, o *offsets.Topic, st *memory.Store)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) {
		c, st := offsetstest.New(), memory.New()
		o := offsets.NewTopic(offsets.TopicOptions{Store: st, Root: "/r", Group: "g", Member: "c", Brokers: c.Brokers, Dial: c.Dial})
		test(t, c, o, st)
		if err := o.Close(); err != nil {
			t.Error(err)
		}
		c.Close()
	})
}

func claims(token int64, numbers ...int) (list []offsets.Claim) {
	for _, n := range numbers {
		list = append(list, offsets.Claim{Partition: partition(n), Token: token})
	}
	return list
}

const fetchKey, commitKey, lookupKey = kmsg.OffsetFetch, kmsg.OffsetCommit, kmsg.FindCoordinator

func TestTopicCommitAndFetch(t *testing.T) {
	withTopic(t, func(t *testing.T, c *offsetstest.Coordinator, o *offsets.Topic, st *memory.Store) {
		got, err := o.Fetch(t.Context(), append(claims(5, 0, 1), claims(0, 2)...))
		if err != nil || !slices.Equal(got, slices.Repeat([]offsets.Fetched{{Position: offsets.Position{Offset: offsets.None}}}, 3)) {
			t.Fatal(got, err)
		}
		if since, err := o.Since(t.Context()); since != 0 || err != nil {
			t.Errorf("before the first commit: since %d, %v", since, err)
		}
		out, err := o.Commit(t.Context(), []offsets.Commit{{Partition: partition(0), Offset: 0, Token: 5}, {Partition: partition(2), Offset: 42}})
		if err != nil || out[0] != (offsets.Outcome{Stored: true}) || out[1] != (offsets.Outcome{Stored: true, Now: offsets.Position{Offset: 42}}) {
			t.Fatal(out, err)
		}
		kv, _, err := registry.GetKey(t.Context(), st, group.Since())
		if err != nil || kv == nil {
			t.Fatal(kv, err)
		}
		if since, err := o.Since(t.Context()); since != kv.CreateRevision || err != nil {
			t.Errorf("since %d, want %d, %v", since, kv.CreateRevision, err)
		}
		got, err = o.Fetch(t.Context(), claims(0, 2, 1, 0))
		if err != nil || got[0].Offset != 42 || got[1].Offset != offsets.None || got[2].Offset != 0 {
			t.Fatal(got, err)
		}
		for _, came := range c.Commits() {
			switch {
			case came.Member != "c":
				t.Errorf("committed as %q", came.Member)
			case came.Number == 0 && came.Fence.Token != 5, came.Number == 2 && came.Fence.Token != 0:
				t.Errorf("%+v", came)
			}
		}
		if c.Dials() != 2 { // the question for the coordinator, and the coordinator
			t.Errorf("%d connections", c.Dials())
		}
	})
}

// What a former owner commits after its successor has read is refused, and so is an
// older commit of the same owner. F-18: 0.8 had no fence, a late commit moved the
// offset back.
func TestF18LateCommitToTheTopicIsRefused(t *testing.T) {
	withTopic(t, func(t *testing.T, c *offsetstest.Coordinator, o *offsets.Topic, st *memory.Store) {
		next := offsets.NewTopic(offsets.TopicOptions{Store: st, Root: "/r", Group: "g", Member: "d", Brokers: c.Brokers, Dial: c.Dial})
		defer next.Close()
		if _, err := o.Commit(t.Context(), []offsets.Commit{{Partition: partition(0), Offset: 10, Token: 5}}); err != nil {
			t.Fatal(err)
		}
		if got, err := next.Fetch(t.Context(), claims(6, 0)); err != nil || got[0].Offset != 10 {
			t.Fatal(got, err)
		}
		out, err := o.Commit(t.Context(), []offsets.Commit{{Partition: partition(0), Offset: 20, Token: 5}})
		if err != nil || !out[0].Fenced || out[0].Stored || c.Offset("orders", 0) != 10 {
			t.Fatal(out, err)
		}
		var last offsets.Fence
		for _, came := range c.Commits() {
			if !last.Before(came.Fence) {
				t.Errorf("%v follows %v", came.Fence, last)
			}
			last = came.Fence
		}
	})
}

// The coordinator is asked again over the same connection while it loads, and looked
// up anew when it has moved, a second apart.
func TestTopicAsksAgain(t *testing.T) {
	for _, c := range []struct {
		name    string
		answers []offsetstest.Answer
		lookups int
		took    time.Duration
	}{
		{"loads", offsetstest.Codes(14, 14, 14), 1, 3 * time.Second},
		{"moved", offsetstest.Codes(16, 16), 3, 2 * time.Second},
		{"not there", offsetstest.Codes(15), 2, time.Second},
		{"cut", []offsetstest.Answer{{Cut: true}, {Cut: true, Done: true}}, 3, 2 * time.Second},
		{"one of two partitions loads", []offsetstest.Answer{{Codes: map[registry.TopicPartition]int16{{Topic: "orders", Number: 1}: 14}}}, 1, time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			withTopic(t, func(t *testing.T, co *offsetstest.Coordinator, o *offsets.Topic, _ *memory.Store) {
				co.Set("orders", 0, 42)
				co.Script(fetchKey, c.answers...)
				began := time.Now()
				got, err := o.Fetch(t.Context(), claims(5, 0, 1))
				if err != nil || got[0].Offset != 42 || got[0].Err != nil || got[1].Offset != offsets.None {
					t.Fatal(got, err)
				}
				if took := time.Since(began); took != c.took {
					t.Errorf("took %s, want %s", took, c.took)
				}
				if n := co.Requests(fetchKey); n != len(c.answers)+1 {
					t.Errorf("asked %d times", n)
				}
				if n := co.Requests(lookupKey); n != c.lookups {
					t.Errorf("looked up %d times, want %d", n, c.lookups)
				}
			})
		})
	}
}

func TestFetchCutShortKeepsTheCoordinatorsLastAnswer(t *testing.T) {
	withTopic(t, func(t *testing.T, c *offsetstest.Coordinator, o *offsets.Topic, _ *memory.Store) {
		hold := make(chan struct{})
		defer close(hold)
		c.Script(fetchKey, append(offsetstest.Codes(kerr.CoordinatorLoadInProgress.Code), offsetstest.Answer{Hold: hold})...)
		ctx, cancel := context.WithTimeout(t.Context(), 2*offsets.DefaultBackoff)
		defer cancel()
		_, err := o.Fetch(ctx, claims(5, 0))
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), kerr.CoordinatorLoadInProgress.Message) {
			t.Errorf("got %v, want the deadline and the answer before it", err)
		}
	})
}

// F-21: 0.8 took every error but two for "no offset", and began elsewhere.
func TestF21ErrorsAreNeverNone(t *testing.T) {
	for _, code := range []int16{3, -1, 6, 5, 7, 29, 30} {
		withTopic(t, func(t *testing.T, c *offsetstest.Coordinator, o *offsets.Topic, _ *memory.Store) {
			c.Set("orders", 0, 42)
			c.Script(fetchKey, offsetstest.Answer{Codes: map[registry.TopicPartition]int16{{Topic: "orders", Number: 0}: code}})
			got, err := o.Fetch(t.Context(), claims(5, 0, 1))
			if err != nil || !errors.Is(got[0].Err, kerr.ErrorForCode(code)) || got[1].Err != nil || got[1].Offset != offsets.None {
				t.Errorf("%d: %v, %v", code, got, err)
			}
			if got, err := o.Fetch(t.Context(), claims(5, 0)); err != nil || got[0].Err != nil || got[0].Offset != 42 {
				t.Errorf("after %d: %v, %v", code, got, err)
			}
		})
	}
	withTopic(t, func(t *testing.T, c *offsetstest.Coordinator, o *offsets.Topic, _ *memory.Store) {
		c.Script(fetchKey, offsetstest.Codes(22)...)
		if got, err := o.Fetch(t.Context(), claims(5, 0)); err != nil || !errors.Is(got[0].Err, offsets.ErrFenced) {
			t.Errorf("who is not the owner reads %v, %v", got, err)
		}
	})
	withTopic(t, func(t *testing.T, c *offsetstest.Coordinator, o *offsets.Topic, _ *memory.Store) {
		c.Set("orders", 0, -7)
		if got, err := o.Fetch(t.Context(), claims(0, 0)); err != nil || got[0].Err == nil {
			t.Errorf("taken for an offset: %v, %v", got, err)
		}
	})
}

// F-22: what became of each partition of a commit is told.
func TestF22FailedCommitsAreTold(t *testing.T) {
	withTopic(t, func(t *testing.T, c *offsetstest.Coordinator, o *offsets.Topic, _ *memory.Store) {
		commit := func() ([]offsets.Outcome, error) {
			return o.Commit(t.Context(), []offsets.Commit{{Partition: partition(0), Offset: 1, Token: 5}, {Partition: partition(1), Offset: 2, Token: 5}})
		}
		c.Script(commitKey, offsetstest.Answer{Codes: map[registry.TopicPartition]int16{{Topic: "orders", Number: 0}: 16}})
		out, err := commit()
		if err != nil || !errors.Is(out[0].Err, kerr.NotCoordinator) || out[0].Stored || !out[1].Stored || out[1].Err != nil {
			t.Fatal(out, err)
		}
		if _, err := commit(); err != nil || c.Requests(lookupKey) != 2 || c.Offset("orders", 0) != 1 {
			t.Fatalf("%v; looked up %d times", err, c.Requests(lookupKey))
		}
		c.Script(commitKey, offsetstest.Answer{Cut: true})
		if out, err := commit(); err == nil || len(out) > 0 {
			t.Errorf("cut: %v", out)
		}
		for _, code := range []int16{14, 12, 7, 28, -1} {
			c.Script(commitKey, offsetstest.Codes(code)...)
			if out, err := commit(); err != nil || !errors.Is(out[1].Err, kerr.ErrorForCode(code)) || out[1].Fenced {
				t.Errorf("%d: %v, %v", code, out, err)
			}
		}
	})
}

// F-30: 0.8 could not be stopped while it looked for the coordinator, and spun where no
// broker was up.
func TestF30StopsAtOnceWithItsContext(t *testing.T) {
	for name, dial := range map[string]func(ctx context.Context, _ string) (net.Conn, error){
		"no broker is up":            func(context.Context, string) (net.Conn, error) { return nil, errors.New("refused in this test") },
		"none answers the dial":      func(ctx context.Context, _ string) (net.Conn, error) { <-ctx.Done(); return nil, ctx.Err() },
		"none answers":               nil,
		"the coordinator is silent":  nil,
		"no broker is known to us":   nil,
		"the coordinator is loading": nil,
		"the coordinator is nowhere": nil,
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				c, st := offsetstest.New(), memory.New()
				defer c.Close()
				o := offsets.TopicOptions{Store: st, Root: "/r", Group: "g", Brokers: c.Brokers, Dial: c.Dial}
				silent := make(chan struct{})
				defer close(silent)
				dials := 0
				switch name {
				case "none answers":
					c.Script(lookupKey, offsetstest.Answer{Hold: silent})
				case "the coordinator is silent":
					c.Script(fetchKey, offsetstest.Answer{Hold: silent})
				case "no broker is known to us":
					o.Brokers = nil
				case "the coordinator is loading":
					c.Script(fetchKey, offsetstest.Codes(slices.Repeat([]int16{14}, 100)...)...)
				case "the coordinator is nowhere":
					c.Script(lookupKey, offsetstest.Codes(slices.Repeat([]int16{15}, 100)...)...)
				default:
					o.Dial = func(ctx context.Context, address string) (net.Conn, error) { dials++; return dial(ctx, address) }
				}
				topic := offsets.NewTopic(o)
				defer topic.Close()
				ctx, cancel := context.WithTimeout(t.Context(), 2500*time.Millisecond)
				defer cancel()
				began := time.Now()
				if got, err := topic.Fetch(ctx, claims(5, 0)); err == nil {
					t.Errorf("fetched %v", got)
				}
				if took := time.Since(began); took != 2500*time.Millisecond {
					t.Errorf("came back after %s", took)
				}
				if dials > 3 {
					t.Errorf("%d dials in %s", dials, time.Since(began))
				}
			})
		})
	}
}

// A coordinator that does not answer is given up after the socket's timeout; while one
// request waits for it, another one can be ended.
func TestTopicSilentCoordinator(t *testing.T) {
	withTopic(t, func(t *testing.T, c *offsetstest.Coordinator, o *offsets.Topic, _ *memory.Store) {
		c.Set("orders", 0, 42)
		hold, held := make(chan struct{}), make(chan struct{})
		c.Script(fetchKey, offsetstest.Answer{Hold: hold, Held: held})
		began, done := time.Now(), make(chan error, 1)
		go func() {
			got, err := o.Fetch(t.Context(), claims(5, 0))
			if err == nil && got[0].Offset != 42 {
				err = got[0].Err
			}
			done <- err
		}()
		<-held
		ctx, cancel := context.WithTimeout(t.Context(), 1500*time.Millisecond)
		defer cancel()
		if _, err := o.Commit(ctx, []offsets.Commit{{Partition: partition(0), Offset: 1, Token: 5}}); !errors.Is(err, context.DeadlineExceeded) || c.Requests(commitKey) != 0 {
			t.Errorf("behind it: %v, %d sent", err, c.Requests(commitKey))
		}
		if err := <-done; err != nil {
			t.Error(err)
		}
		if took := time.Since(began); took != offsets.DefaultSocketTimeout+offsets.DefaultBackoff {
			t.Errorf("took %s", took)
		}
		close(hold)
	})
}

func TestLookupAtALoneSlowBrokerIsNotRepeated(t *testing.T) {
	withTopic(t, func(t *testing.T, c *offsetstest.Coordinator, o *offsets.Topic, _ *memory.Store) {
		hold := make(chan struct{})
		c.Script(lookupKey, offsetstest.Answer{Hold: hold})
		time.AfterFunc(offsets.DefaultSocketTimeout-time.Second, func() { close(hold) })
		_, err := o.Coordinator(t.Context())
		if n := c.Requests(lookupKey); err != nil || n != 1 {
			t.Errorf("%d lookups, error %v", n, err)
		}
		<-hold
	})
}

// Close ends what is under way.
func TestTopicClose(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := offsetstest.New()
		defer c.Close()
		o := offsets.NewTopic(offsets.TopicOptions{Store: memory.New(), Root: "/r", Group: "g", Brokers: c.Brokers, Dial: c.Dial})
		hold, held := make(chan struct{}), make(chan struct{})
		defer close(hold)
		c.Script(fetchKey, offsetstest.Answer{Hold: hold, Held: held})
		done := make(chan error, 1)
		go func() {
			_, err := o.Fetch(t.Context(), claims(5, 0))
			done <- err
		}()
		<-held
		if err := o.Close(); err != nil {
			t.Error(err)
		}
		if err := <-done; err == nil || !strings.Contains(err.Error(), "closed") {
			t.Error(err)
		}
	})
}

// The commit after the loss of a coordinator waits for the successor, and no longer.
func TestTopicFindsTheSuccessor(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		lost, successor := offsetstest.New(), offsetstest.New()
		defer successor.Close()
		now := lost
		o := offsets.NewTopic(offsets.TopicOptions{Store: memory.New(), Group: "g", Brokers: lost.Brokers,
			Dial: func(ctx context.Context, address string) (net.Conn, error) { return now.Dial(ctx, address) }})
		defer o.Close()
		commit := func(offset int64, want time.Duration) {
			t.Helper()
			began := time.Now()
			out, err := o.Commit(t.Context(), []offsets.Commit{{Partition: partition(0), Offset: offset, Token: 5}})
			if took := time.Since(began); err != nil || !out[0].Stored || now.Offset("orders", 0) != offset || took != want {
				t.Fatalf("offset %d: %v, %v after %v, want %v", offset, out, err, took, want)
			}
		}
		commit(1, 0)
		time.Sleep(time.Hour)
		commit(2, 0)
		if n := lost.Requests(lookupKey); n != 1 {
			t.Errorf("%d lookups, though the connection was only idle", n)
		}
		lost.Close()
		time.Sleep(time.Second)
		now = successor
		successor.Script(lookupKey, offsetstest.Codes(slices.Repeat([]int16{15}, 21)...)...)
		commit(3, 20*100*time.Millisecond+offsets.DefaultBackoff)
	})
}
