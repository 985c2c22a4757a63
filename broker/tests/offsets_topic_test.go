//go:build integration

package tests

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

func TestGrownOffsetsTopicKeepsOffsets(t *testing.T) {
	t.Parallel()
	cfg := few(t)
	d, st, s := coordinating(t, cfg, map[string]int32{"orders": 1})
	groups := []string{"g", "group1", "my-group", "mirror", "a"}
	for i, group := range groups {
		settled(t, d, group)
		s.commits(2, group, int64(i))
	}
	check := func(when string) {
		t.Helper()
		for i, group := range groups {
			settled(t, d, group)
			got, _ := dial(t, d).fetch(2, group, at{topic: "orders"})
			same(t, group+when, got, map[string]value{"orders-0": {int64(i), "", 0}})
		}
	}
	grow := kmsg.NewPtrCreatePartitionsRequest()
	grow.Topics = []kmsg.CreatePartitionsRequestTopic{{Topic: "__consumer_offsets", Count: 5}}
	if code := s.ask(grow).(*kmsg.CreatePartitionsResponse).Topics[0].ErrorCode; code != 0 {
		t.Fatalf("CreatePartitions: error %d", code)
	}
	check(" after CreatePartitions")
	_, err := registry.AddPartitions(t.Context(), st, "", "__consumer_offsets", 7, []int32{cfg.ID})
	must(t, err)
	must(t, d.Close())
	d = daemontest.Start(t, cfg)
	check(" after more partitions and a restart")
}

func TestUnreadableOffsetRecordsAreCounted(t *testing.T) {
	t.Parallel()
	cfg := withHTTP(t, func(c *broker.Config) { c.OffsetsTopicPartitions = 1 })
	key := []byte("\x00\x01\x00\x01g\x00\x01t\x00\x00\x00\x00")
	records := []offsets.Record{
		{Key: []byte{0, 17}, Value: []byte{0, 0}}, // of a streams group, and so not bad
		{Key: key[:5], Value: []byte{0, 0}},
		{Key: key, Value: []byte{0, 99}}, // an unknown version
	}
	for range 98 {
		records = append(records, offsets.Record{Key: key, Value: []byte{0, 1, 2}})
	}
	stop(t, cfg, nil).write("g", records...)
	var log locked.Buffer
	cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
	d := daemontest.Start(t, cfg)
	settled(t, d, "g")
	if n, _ := sample(t, d.HTTPAddress(), "muster_coordinator_bad_records_total"); n != 100 {
		t.Errorf("%v bad records, want 100", n)
	}
	if text := log.String(); strings.Count(text, "skipping a record") != 10 || !strings.Contains(text, "bad=100") {
		t.Errorf("want the first 10 records and the total in the log:\n%s", text)
	}
}
