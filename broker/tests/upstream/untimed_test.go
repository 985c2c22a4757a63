//go:build integration

package tests

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
)

func TestSearchesByTimeSkipNoRecordOfUnknownAge(t *testing.T) {
	asked := time.Now().Add(-time.Hour)
	// Of each offset, o is older than the time, n is newer, and u has no timestamp.
	stamps := map[rune]time.Time{'o': asked.Add(-time.Minute), 'n': asked.Add(time.Minute), 'u': time.UnixMilli(-1)}
	for _, c := range []struct {
		log          string
		oldFormat    bool
		missed       bool // Kafka's search stops at the segment without timestamps
		want, kafkas int64
		doubt        bool
	}{
		{log: "uuuu", want: 0, kafkas: -1, doubt: true},
		{log: "uouun", want: 2, kafkas: 4, doubt: true},
		{log: "uuon", want: 3, kafkas: 3},
		{log: "uuo", want: 3, kafkas: -1},
		{log: "uunno", missed: true, want: 0, kafkas: -1, doubt: true},
		{log: "ouuonno", missed: true, want: 4, kafkas: -1, doubt: true},
		{log: "uu", oldFormat: true, want: 0, kafkas: -1, doubt: true},
	} {
		t.Run(c.log, func(t *testing.T) {
			t.Parallel()
			r := newMirrorRig(t, kfake.SeedTopics(1, "orders"))
			for _, letter := range c.log {
				r.must(r.direct.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Timestamp: stamps[letter]}).FirstErr())
			}
			if c.oldFormat {
				r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.ListOffsets}, Err: kerr.UnsupportedForMessageFormat, Count: -1, When: func(req kmsg.Request) bool {
					return req.GetVersion() > 0 && req.(*kmsg.ListOffsetsRequest).Topics[0].Partitions[0].Timestamp >= 0
				}})
			}
			if c.missed {
				r.kafka.ControlKey(kmsg.ListOffsets.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
					r.kafka.KeepControl()
					resp := req.ResponseKind().(*kmsg.ListOffsetsResponse)
					resp.Topics = []kmsg.ListOffsetsResponseTopic{{Topic: "orders", Partitions: []kmsg.ListOffsetsResponseTopicPartition{kmsg.NewListOffsetsResponseTopicPartition()}}}
					return resp, nil, req.(*kmsg.ListOffsetsRequest).Topics[0].Partitions[0].Timestamp >= 0
				})
			}
			if got := mirrorOffsets(t, r.daemon, 0, asked.UnixMilli(), 1); got.ErrorCode != 0 || !slices.Equal(got.OldStyleOffsets, []int64{c.want}) {
				t.Errorf("version 0: got %+v, want %d", got, c.want)
			}
			if got := mirrorOffsets(t, r.daemon, 1, asked.UnixMilli(), 1); got.Offset != c.kafkas {
				t.Errorf("version 1: got %+v, want Kafka's answer %d", got, c.kafkas)
			}

			tool, err := groupapi.Open(groupapi.Dialer{}, r.daemon.Address())
			r.must(err)
			defer tool.Close()
			reset := transfer.Reset{Group: "g", Aim: transfer.ToTime, Time: &asked, Only: []transfer.Selection{{Topic: "orders"}}, Store: transfer.Which{Registry: true}}
			plan, _, err := transfer.Stores{Registry: r.store}.PlanReset(t.Context(), reset, tool)
			r.must(err)
			row := plan.Rows[0]
			if row.Registry.After == nil || *row.Registry.After != c.want {
				t.Errorf("the reset does not go to %d: %+v", c.want, row)
			}
			if says := row.Note != nil && strings.Contains(*row.Note, "no timestamps"); says != c.doubt {
				t.Errorf("the reset names records without timestamps: %v", says)
			}
		})
	}
}
