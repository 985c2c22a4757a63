package groupmetrics

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/inspect/groups"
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

func TestLagInSecondsIsThatOfTheOldestRecord(t *testing.T) {
	now := time.Now()
	f := &groups.Facts{Group: "g", Topics: []groups.TopicLag{{Topic: "t", Lag: new(int64(9))}}}
	for i, age := range []time.Duration{5, 200, 30} {
		f.Unread = append(f.Unread, groups.Unread{Topic: "t", Partition: int32(i), Since: now.Add(-age * time.Second)})
	}
	r := prometheus.NewPedanticRegistry()
	RegisterLag(r, func() *groups.Observation { return &groups.Observation{At: now, Groups: []*groups.Facts{f}} })
	families, err := r.Gather()
	if err != nil || families[1].GetName() != "muster_group_lag_seconds" || families[1].Metric[0].Gauge.GetValue() != 200 {
		t.Fatal(families, err)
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
