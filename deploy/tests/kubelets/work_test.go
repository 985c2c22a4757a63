//go:build linux

package kubelets

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

const shards = 6

// A beat is one line of testdata/crawl: at that time, a pod worked on a shard under a fencing token.
type beat struct {
	shard, token int
	pod          string
	time         time.Time
}

// work has the beats of all workers that have ever run.
type work struct {
	c     *cluster
	mu    sync.Mutex
	beats [shards][]beat
}

// followWork follows the log of each worker's container from its start, because a log is deleted with its pod.
func (c *cluster) followWork() *work {
	w := &work{c: c}
	var followers sync.WaitGroup
	c.t.Cleanup(followers.Wait)
	ctx := c.t.Context()
	followed := map[string]bool{}
	follow := func(line string) {
		pod, started, _ := strings.Cut(line, " ")
		if started != "" && !followed[line] {
			followed[line] = true
			followers.Go(func() { c.stream(ctx, w.add, "logs", "-f", pod, "-c", "crawl") })
		}
	}
	followers.Go(func() {
		// The API server ends a watch after half an hour or more.
		for ctx.Err() == nil {
			c.stream(ctx, follow, "get", "pods", "--watch", "-l", "app.kubernetes.io/name=crawl",
				"-o", `jsonpath={.metadata.name} {.status.containerStatuses[0].state.running.startedAt}{"\n"}`)
			select {
			case <-ctx.Done():
			case <-time.After(time.Second):
			}
		}
	})
	return w
}

// stream passes each line of kubectl's output to a function. A failure fails the test, because a lost line could hide two owners.
func (c *cluster) stream(ctx context.Context, each func(line string), args ...string) {
	cmd := c.command(ctx, append([]string{"kubectl", "-n", "muster"}, args...)...)
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err == nil {
		for lines := bufio.NewScanner(out); lines.Scan(); {
			each(lines.Text())
		}
		err = cmd.Wait()
	}
	if err != nil && ctx.Err() == nil {
		c.t.Errorf("%s: %v\n%s", cmd, err, &stderr)
	}
}

func (w *work) add(line string) {
	var b beat
	var milliseconds int64
	if _, err := fmt.Sscanf(line, "work %d %d %s %d", &b.shard, &b.token, &b.pod, &milliseconds); err != nil {
		return // It is a line of muster run.
	}
	b.time = time.UnixMilli(milliseconds)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.beats[b.shard] = append(w.beats[b.shard], b)
}

// of returns the beats of a shard in the order of their times.
func (w *work) of(shard int) []beat {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.SortedFunc(slices.Values(w.beats[shard]), func(a, b beat) int {
		return cmp.Or(a.time.Compare(b.time), a.token-b.token)
	})
}

// awaitShares waits until each of the three pods works on its two shards, and returns a time from which that holds.
func (w *work) awaitShares() time.Time {
	w.c.t.Helper()
	since := time.Now()
	w.c.await("each worker works on two shards", func() bool {
		shares := map[string]int{}
		for shard := range shards {
			if beats := w.of(shard); len(beats) > 0 && beats[len(beats)-1].time.After(since) {
				shares[beats[len(beats)-1].pod]++
			}
		}
		return shares["crawl-0"] == 2 && shares["crawl-1"] == 2 && shares["crawl-2"] == 2
	})
	return time.Now()
}

// during runs an action, which must move no shard, and leave none idle for longer than the limit.
func (w *work) during(what string, limit time.Duration, action func()) {
	t := w.c.t
	t.Helper()
	since := w.awaitShares()
	action()
	w.awaitShares()
	for shard := range shards {
		idle, moved := longestPause(w.of(shard), since)
		t.Logf("%s: shard %d was idle for at most %s", what, shard, idle)
		if idle > limit || moved {
			t.Errorf("%s: shard %d was idle for %s, want at most %s; it has moved: %t", what, shard, idle, limit, moved)
		}
	}
}

// wantOneOwner judges the whole run.
func (w *work) wantOneOwner() {
	for shard := range shards {
		if late, found := findOverlap(w.of(shard)); found {
			w.c.t.Errorf("shard %d had two owners: %+v worked after a successor had begun", shard, late)
		}
	}
}

// longestPause looks at the pauses that end after a time, and also reports whether the pod changed in one of them.
func longestPause(beats []beat, since time.Time) (idle time.Duration, moved bool) {
	for i := 1; i < len(beats); i++ {
		if beats[i].time.After(since) {
			idle = max(idle, beats[i].time.Sub(beats[i-1].time))
			moved = moved || beats[i].pod != beats[i-1].pod
		}
	}
	return idle, moved
}

// findOverlap returns a beat whose token is older than that of the beat before it, or the same in another pod.
func findOverlap(beats []beat) (_ beat, found bool) {
	for i := 1; i < len(beats); i++ {
		older := beats[i].token < beats[i-1].token
		shared := beats[i].token == beats[i-1].token && beats[i].pod != beats[i-1].pod
		if older || shared {
			return beats[i], true
		}
	}
	return beat{}, false
}

func TestJudgesOfWork(t *testing.T) {
	at := func(second int64, token int, pod string) beat {
		return beat{token: token, pod: pod, time: time.Unix(second, 0)}
	}
	beats := []beat{at(0, 1, "a"), at(60, 2, "b"), at(61, 2, "b"), at(70, 3, "b")}
	if idle, moved := longestPause(beats, time.Unix(1, 0)); idle != time.Minute || !moved {
		t.Errorf("from the start: idle for %s, moved %t", idle, moved)
	}
	if idle, moved := longestPause(beats, time.Unix(60, 0)); idle != 9*time.Second || moved {
		t.Errorf("after the move: idle for %s, moved %t", idle, moved)
	}
	for next, want := range map[beat]bool{at(71, 3, "b"): false, at(71, 4, "a"): false, at(71, 2, "b"): true, at(71, 3, "a"): true} {
		if _, found := findOverlap(append(beats[:4:4], next)); found != want {
			t.Errorf("with %+v: an overlap is found: %t", next, found)
		}
	}
}
