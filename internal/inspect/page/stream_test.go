package page

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// follow returns a function that waits for the next frame of a view. Use it in virtual time.
func follow(t *testing.T, s *site, query string) (next func() string) {
	values, err := url.ParseQuery(query)
	must(t, err)
	frames := make(chan string)
	var stream sync.WaitGroup
	t.Cleanup(stream.Wait)
	stream.Go(func() {
		s.stream(t.Context(), values, func(data []byte) error {
			select {
			case frames <- string(data):
			case <-t.Context().Done():
			}
			return nil
		})
	})
	return func() string { return <-frames }
}

func TestFramesHaveOnlyChanges(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a, b, odd := &groups.Facts{Group: "a"}, &groups.Facts{Group: "b", Lag: new(int64(0))}, &groups.Facts{Group: "\xff &"}
		behind := &groups.Facts{Group: "b", Lag: new(int64(7)), Troubles: []groups.Trouble{{What: "stands"}}}
		o := &fakeObserver{latest: &groups.Observation{}}
		next := follow(t, newSite(Sources{Observer: o}), "")
		if got := next(); strings.Contains(got, "lists") {
			t.Errorf("before the registry has answered: %s", got)
		}
		for _, step := range []struct {
			name        string
			groups      []*groups.Facts
			rows, order []string
			needy       int
		}{
			{"no groups", nil, nil, []string{}, 0},
			{"new groups", []*groups.Facts{a, b, odd}, []string{"%FF+%26", "a", "b"}, []string{"a", "b", "%FF+%26"}, 0},
			{"a heartbeat", []*groups.Facts{a, b, odd}, nil, nil, 0},
			{"new facts that read the same", []*groups.Facts{{Group: "a"}, b, odd}, nil, nil, 0},
			{"lag alone moves no row at once", []*groups.Facts{{Group: "b", Lag: behind.Lag}, a, odd}, []string{"b"}, nil, 0},
			{"trouble does", []*groups.Facts{behind, a, odd}, []string{"b"}, []string{"b", "a", "%FF+%26"}, 1},
			{"two are gone", []*groups.Facts{behind}, nil, []string{"b"}, 1},
			{"one is back", []*groups.Facts{behind, a}, []string{"a"}, []string{"b", "a"}, 1},
		} {
			began := time.Now()
			o.set(&groups.Observation{At: began, Groups: step.groups})
			var f struct {
				At, Now       int64
				Groups, Needy int
				Lists         map[string]listChange
			}
			data := next()
			must(t, json.Unmarshal([]byte(data), &f))
			change := f.Lists["groups"]
			if !slices.Equal(slices.Sorted(maps.Keys(change.Rows)), step.rows) || !slices.Equal(change.Order, step.order) || (change.Order == nil) != (step.order == nil) ||
				f.Groups != len(step.groups) || f.Needy != step.needy || f.At != began.UnixMilli() || f.Now-f.At != heartbeat.Milliseconds() {
				t.Errorf("%s: %s", step.name, data)
			}
		}
		o.set(observe(a, behind).latest)
		for range orderInterval/heartbeat - 1 {
			next()
		}
		wantIn(t, next(), `"order":["a","b"]`)
		o.set(&groups.Observation{At: time.Now(), Err: errors.New("no leader")})
		wantIn(t, next(), `"problem":"no leader"`)
	})
}

func TestManyGroupsAreSentLessOften(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		busy := func(members int) (list []*groups.Facts) {
			for i := range 500 {
				list = append(list, &groups.Facts{Group: strconv.Itoa(i), Members: members, Lag: new(time.Now().Unix())})
			}
			return list
		}
		o := observe(busy(3)...)
		next := follow(t, newSite(Sources{Observer: o}), "")
		next()
		var sent []bool
		for _, members := range []int{3, 3, 3, 3, 2} {
			o.set(observe(busy(members)...).latest)
			sent = append(sent, strings.Contains(next(), "lists"))
		}
		if want := []bool{false, false, false, true, true}; !slices.Equal(sent, want) {
			t.Errorf("frames with rows: %v, want %v", sent, want)
		}
	})
}

func wantIn(t *testing.T, frame string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(frame, part) {
			t.Errorf("no %s in %s", part, frame)
		}
	}
}

func TestGroupComesAndGoes(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const group = "a\u202eb"
		o := observe()
		next := follow(t, newSite(Sources{Observer: o, Root: "/prod"}), "group="+url.QueryEscape(group))
		wantIn(t, next(), `"name":"\"a\\u202eb\"","group":null`)

		g := &groups.Facts{Group: group, Description: &groups.Description{Kind: groups.KindRegistry, Members: []groups.Member{{ID: "m", Owns: 2}},
			Partitions: []groups.Row{
				{Topic: "t", Partition: 0, Owner: new("m-0"), Member: new("m"), Lag: new(int64(5))},
				{Topic: "t", Partition: 1, Owner: new("m-0"), Member: new("m"), Lag: new(int64(-9))},
				{Topic: "t", Partition: 2, Owner: new("a raw value")},
			}}}
		o.set(observe(g).latest)
		frame := next()
		wantIn(t, frame, `"partitions":"t:0-1","lag":5`, `"owner":"(not a member)"`, `muster registry get '/consumers/a%E2%80%AEb/ids/m' --registry-root /prod`)
		if strings.Contains(frame, "raw value") || strings.Contains(frame, "\u202e") {
			t.Errorf("unsafe text in %s", frame)
		}
		o.set(observe().latest)
		wantIn(t, next(), `"group":null`)
	})
}

func TestClusterViewHidesValuesAndRepairs(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store, root := memory.New(), registry.Root("")
		partition := registry.Partition{Topic: "t", Home: 1}
		_, err := store.Txn(t.Context(), registry.Txn{Then: []registry.Op{
			registry.Put(root.Topic("t"), []byte(`{"version":1,"partitions":{"0":[1]}}`), 0),
			registry.Put(root.Topic("broken"), []byte(`{"version":1,"partitions":{"s3cret":[1]}}`), 0),
			registry.Put(root.Group("g").Offset(partition), []byte("s3cret"), 0),
			registry.Put(root.Group("g").Owner(partition), []byte("s3cret"), 0),
			registry.Put(root.TopicBroker("t", 1), []byte("s3cret"), 0),
		}})
		must(t, err)
		next := follow(t, newSite(Sources{Observer: observe(), Store: store, Endpoints: []string{"https://root:s3cret@etcd:2379"}}), "view=cluster")
		all := next()
		wantIn(t, all, `"state":"open"`, `"summary":"","at":0`)
		for end := time.Now().Add(doctorLimit); !strings.Contains(all, "severity") && time.Now().Before(end); {
			all += next()
		}
		wantIn(t, all, "unreadable-record", "owner-without-lease", "muster topics describe t --etcd-endpoints https://etcd:2379")
		if strings.Contains(all, "s3cret") || strings.Contains(all, `"repair"`) {
			t.Errorf("a value or a repair in %s", all)
		}
	})
}

func TestPollIsSharedAndBounded(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var started atomic.Int32
		p := newPoll(time.Minute, func(ctx context.Context) *int32 {
			n := started.Add(1)
			select {
			case <-time.After(10 * time.Second):
			case <-ctx.Done():
			}
			return &n
		})
		watch := func() (leave func()) {
			ctx, cancel := context.WithCancel(t.Context())
			w := &watcher{ctx: ctx, cancel: cancel}
			p.watch(w)
			synctest.Wait()
			return func() { cancel(); w.work.Wait() }
		}
		want := func(after time.Duration, reads, latest int32) {
			t.Helper()
			time.Sleep(after)
			synctest.Wait()
			if started.Load() != reads || orZero(p.latest.Load()) != latest {
				t.Errorf("%d reads with the result of %d, want %d and %d", started.Load(), orZero(p.latest.Load()), reads, latest)
			}
		}
		first, second := watch(), watch()
		want(10*time.Second, 1, 1)
		first() // the second takes over, at the same pace
		want(time.Minute-time.Second, 1, 1)
		want(time.Second, 2, 1)
		second() // an interrupted read has no result
		for range 100 {
			watch()()
		}
		want(time.Hour, 2, 1)
		defer watch()()
		want(10*time.Second, 3, 3)
	})
}

// stuckReader is the response to a browser that does not read.
type stuckReader struct {
	*httptest.ResponseRecorder
	net.Conn
}

func (r stuckReader) Write(b []byte) (int, error) { return r.Conn.Write(b) }

func TestStuckReader(t *testing.T) {
	for closing, limit := range map[bool]time.Duration{false: readerLimit, true: frameGap} {
		bubble.Test(t, func(t *testing.T) {
			h := New()
			h.Start(Sources{Observer: observe()})
			conn, _ := net.Pipe()
			began := time.Now()
			var served sync.WaitGroup
			served.Go(func() {
				h.ServeHTTP(stuckReader{httptest.NewRecorder(), conn}, httptest.NewRequest(http.MethodGet, "/events", nil))
			})
			if synctest.Wait(); closing {
				h.Close()
			}
			if served.Wait(); time.Since(began) != limit {
				t.Errorf("closing %t: the stream ended after %s, want %s", closing, time.Since(began), limit)
			}
		})
	}
}
