//go:build integration

package tests

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/inspect/groups"
)

// reader starts a franz-go member of group g that reads items. Its member id starts with name.
func (s classicStage) reader(name string, opts ...kgo.Opt) *kgo.Client {
	return s.client(append(opts, kgo.ConsumerGroup("g"), kgo.ConsumeTopics("items"), kgo.ClientID(name), kgo.DisableAutoCommit(),
		kgo.SessionTimeout(10*time.Minute), kgo.HeartbeatInterval(100*time.Millisecond), kgo.FetchMaxWait(100*time.Millisecond))...)
}

// awaitMove waits until group g has n moves, of which the last has these handovers. It calls
// the members A, B and so on, in the order in which they caused a move.
func (s classicStage) awaitMove(n int, cause string, handovers ...string) {
	s.Helper()
	var got string
	defer func() {
		if s.Failed() {
			s.Logf("want %d moves, the last %q %q; got %s", n, cause, handovers, got)
		}
	}()
	s.until("the history has the move", func() bool {
		history, _, _ := groups.History(s.Context(), s.st, "", "g", groups.HistoryFilter{})
		moves := groups.MovesOf(history)
		if got = fmt.Sprintf("%+v", moves); len(moves) != n {
			return false
		}
		names := map[string]string{"": "nobody"}
		for _, m := range moves {
			if id := strings.Fields(m.Cause)[0]; names[id] == "" {
				names[id] = string(rune('A' + len(names) - 1))
			}
		}
		last, counts := moves[n-1], map[string]int{}
		for _, h := range last.Handovers {
			if (h.Stopped == nil) != (h.From == "") || (h.Resumed == nil) != (h.To == "") || h.From != "" && h.To != "" && h.Resumed.Before(*h.Stopped) {
				return false
			}
			counts[names[h.From]+" to "+names[h.To]] += len(h.Partitions)
		}
		var list []string
		for route, count := range counts {
			list = append(list, fmt.Sprint(route, ": ", count))
		}
		slices.Sort(list)
		id, event, _ := strings.Cut(last.Cause, " ")
		return regexp.MustCompile("^"+cause+"$").MatchString(names[id]+" "+event) && slices.Equal(list, handovers) && !last.Partial
	})
}

func TestMovesOfKafkaClients(t *testing.T) {
	parallel(t)
	for _, c := range []struct {
		name          string
		opts          []kgo.Opt
		joined, left  []string
		rowsAfterJoin int
	}{
		{"eager", []kgo.Opt{kgo.Balancers(kgo.RangeBalancer())}, []string{"A to A: 2", "A to B: 2"}, []string{"A to A: 2", "B to A: 2"}, 2},
		{"cooperative", []kgo.Opt{kgo.Balancers(kgo.CooperativeStickyBalancer())}, []string{"A to B: 2"}, []string{"B to A: 2"}, 3},
		{"KIP-848", []kgo.Opt{kgo.ServerSideBalancer()}, []string{"A to B: 2"}, []string{"B to A: 2"}, 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newConsumerStage(t)
			s.reader("a", c.opts...)
			const host = ", on host 127.0.0.1"
			s.awaitMove(1, "A joined"+host, "nobody to A: 4")
			b := s.reader("b", c.opts...)
			s.awaitMove(2, "B joined"+host, c.joined...)
			b.Close()
			s.awaitMove(3, `B left( \(.*\))?`+host, c.left...)

			b = s.reader("b", append(c.opts, kgo.InstanceID("pod"))...)
			s.awaitMove(4, "C joined"+host, strings.Split(strings.ReplaceAll(strings.Join(c.joined, ","), "B", "C"), ",")...)
			b.Close()
			await := s.watch("groups watch g")
			restarted := time.Now().Truncate(time.Millisecond)
			s.reader("b", append(c.opts, kgo.InstanceID("pod"))...)
			s.awaitMove(5, "D restarted", "C to D: 2")
			await(`no rebalance: \S+ restarted`)

			if rows := strings.Count(s.expect("groups history g", 0), " rebalanced "); rows != 2*c.rowsAfterJoin {
				t.Errorf("the history has %d rows, want %d", rows, 2*c.rowsAfterJoin)
			}
			for _, m := range parse[groups.Description](t, s.expect("groups describe g -o json", 0)).Members {
				if m.Since == nil || m.Since.Before(restarted) != (m.InstanceID == nil) {
					t.Errorf("%s joined at %v, and the restart was at %v", m.ID, m.Since, restarted)
				}
			}
		})
	}
}
