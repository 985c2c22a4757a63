package groupmetrics

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/rebalance/groups"
)

func TestLagSeriesAreLimited(t *testing.T) {
	latest := &groups.Observation{At: time.Now().Add(-time.Minute)}
	add := func(group string, lag *int64, stalls ...groups.Stall) {
		latest.Groups = append(latest.Groups, &groups.Facts{Group: group, Topics: []groups.TopicLag{{Topic: "t", Lag: lag}}, Progress: groups.Progress{Stalls: stalls}})
	}
	for i := range maxLagSeries + 2 {
		add(fmt.Sprint("g", i), new(int64(10+i)))
	}
	add("stalled", new(int64(1)), groups.Stall{Topic: "t"})
	add("\xff", new(int64(50_000)))
	add("unknown", nil)
	r := prometheus.NewPedanticRegistry()
	RegisterLag(r, func() *groups.Observation { return latest })
	families, err := r.Gather()
	if err != nil {
		t.Fatal(err)
	}
	lags := map[string]float64{}
	for _, m := range families[0].Metric {
		lags[m.Label[0].GetValue()] = m.Gauge.GetValue()
	}
	if len(lags) != maxLagSeries+1 || lags["stalled"] != 1 || lags["g3"] != 13 || lags[""] != 50_000+10+11+12 {
		t.Errorf("%d series; stalled %v, g3 %v, the rest %v", len(lags), lags["stalled"], lags["g3"], lags[""])
	}
	latest.Err = errors.New("no registry")
	if families, _ := r.Gather(); len(families) > 0 {
		t.Error("outdated lags are exported")
	}
}

func TestLagInSecondsIsACloseLowerBound(t *testing.T) {
	var all backlogs
	age := func(now, end int64, lag *int64) int64 {
		d := &groups.Description{Group: "g", Partitions: []groups.Row{{Topic: "t", LogEnd: &end, Lag: lag}}}
		return int64(all.advance(&groups.Observation{At: time.Unix(now, 0), Groups: []*groups.Facts{d.Facts()}})[groupTopic{"g", "t"}].Seconds())
	}
	// A record arrives each second, so the lag is the true age. The group reads half, and then catches up.
	for now := int64(15); now <= 9000; now += 15 {
		lag := min(now/2, 9000-now)
		if got := age(now, now, &lag); got > lag || got < lag*8/10-15 {
			t.Fatalf("at %d s the age is %d s, want nearly %d", now, got, lag)
		}
		if n := len(all.of[groupPartition{groupTopic{"g", "t"}, 0}]); n > maxSightings || lag == 0 && n > 0 {
			t.Fatalf("%d sightings at a lag of %d", n, lag)
		}
	}
	age(10_000, 9001, new(int64(1)))
	age(10_100, 9001, nil)
	if got := age(10_200, 9001, new(int64(1))); got != 200 {
		t.Errorf("%d s after a time in which the lag was unknown, want 200", got)
	}
	if got := age(10_300, 5, new(int64(5))); got != 0 {
		t.Errorf("%d s in a topic that was created again", got)
	}
}

func TestOnlyTheLargestPartitionLagsHaveSeries(t *testing.T) {
	d := &groups.Description{Group: "g"}
	for i := range int32(maxLagSeries + 5) {
		d.Partitions = append(d.Partitions, groups.Row{Topic: "t", Partition: i, Lag: new(int64(i))})
	}
	r := prometheus.NewPedanticRegistry()
	RegisterLag(r, func() *groups.Observation {
		return &groups.Observation{At: time.Now(), Groups: []*groups.Facts{d.Facts()}}
	})
	families, err := r.Gather()
	if err != nil || families[2].GetName() != "muster_group_partition_lag" || len(families[2].Metric) != maxLagSeries {
		t.Fatal(families, err)
	}
	for _, m := range families[2].Metric {
		if m.Gauge.GetValue() < 5 {
			t.Error(m)
		}
	}
}
