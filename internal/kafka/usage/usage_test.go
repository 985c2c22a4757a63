package usage_test

import (
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/usage"
)

type clock struct{ time.Time }

func (c *clock) now() time.Time          { return c.Time }
func (c *clock) forward(d time.Duration) { c.Time = c.Add(d) }

func newTable() (*usage.Table, *clock) {
	c := &clock{time.Unix(1_700_000_000, 0)}
	return usage.New(c.now), c
}

func TestWhoIsStillOld(t *testing.T) {
	table, clock := newTable()
	table.Software("billing", "sarama", "1.40")
	for range 3 {
		table.Count("billing", 0, 2, "10.0.0.1:4000")
	}
	clock.forward(time.Hour)
	table.Count("billing", 1, 4, "[::1]:4001")
	table.Count("", 3, 0, "10.0.0.2:1")
	r := table.Report()
	if len(r.Clients) != 2 || r.Clients[0].ID != "" || r.Clients[0].Software != nil || r.Others != 0 || !r.Since.Equal(time.Unix(1_700_000_000, 0)) {
		t.Fatalf("%+v", r)
	}
	c := r.Clients[1]
	if c.ID != "billing" || *c.Software != "sarama" || *c.SoftwareVersion != "1.40" || c.Host != "::1" || c.Requests != 4 || !c.LastSeen.Equal(clock.Time) {
		t.Errorf("%+v", c)
	}
	old := c.Versions[0]
	if old.Request != "Produce" || old.Version != 2 || old.Requests != 3 || old.Host != "10.0.0.1" || !old.Refused || clock.Sub(old.LastSeen) != time.Hour {
		t.Errorf("%+v", old)
	}
	if next := c.Versions[1]; next.Request != "Fetch" || next.Refused {
		t.Errorf("%+v", next)
	}
	if got := fmt.Sprint(table.Old()); got != "[{billing Produce 2 3}]" {
		t.Errorf("%s", got)
	}
}

// Whatever clients call themselves, the table stays small, and who is busy stays in it.
func TestTheTableIsBounded(t *testing.T) {
	table, clock := newTable()
	for range 10 {
		table.Count("busy", 0, 0, "h:1")
	}
	long := strings.Repeat("x", 10_000)
	for i := range 50_000 {
		clock.forward(10 * time.Millisecond)
		table.Count(fmt.Sprint(i)+long, 0, 0, "h:1")
	}
	r := table.Report()
	names, total := map[string]bool{}, r.Others
	for _, c := range r.Clients {
		names[c.ID] = true
		total += c.Requests
		if len(c.ID) > 255 {
			t.Fatalf("%d bytes of a client id are kept", len(c.ID))
		}
	}
	if len(r.Clients) != usage.MaxClients || !names["busy"] || r.Others < 40_000 || total > 50_010 {
		t.Errorf("%d clients, %d requests of others, %d in all, busy: %v", len(r.Clients), r.Others, total, names["busy"])
	}
	series := table.Old()
	if len(series) > 101 || series[0].Client != usage.Unnamed {
		t.Errorf("%d series, the first of %q", len(series), series[0].Client)
	}
	clock.forward(usage.Remembered + time.Second)
	if r := table.Report(); len(r.Clients) != 0 {
		t.Errorf("%d clients are remembered for ever", len(r.Clients))
	}
}

// No counter goes down while clients come, go and change places.
func TestCountersOfOldRequestsOnlyGrow(t *testing.T) {
	table, clock := newTable()
	before := map[string]int64{}
	for i := range 3000 {
		clock.forward(time.Second)
		table.Count(fmt.Sprint("client-", i*i%1300), 1, int16(i%3), "h:1")
		if i%100 > 0 {
			continue
		}
		now := map[string]int64{}
		for _, o := range table.Old() {
			now[fmt.Sprint(o.Client, o.Request, o.Version)] = o.Requests
		}
		for series, n := range before {
			if there, ok := now[series]; ok && there < n {
				t.Fatalf("%s went from %d to %d", series, n, there)
			}
		}
		before = now
	}
}

func TestTheTableIsToldInATag(t *testing.T) {
	table, _ := newTable()
	table.Count("\xff\x00", 0, 0, "h:1")
	req, resp := kmsg.NewPtrApiVersionsRequest(), kmsg.NewPtrApiVersionsResponse()
	if usage.Asked(&req.UnknownTags) {
		t.Error("asked without a question")
	}
	usage.Ask(&req.UnknownTags)
	if !usage.Asked(&req.UnknownTags) {
		t.Error("the question is not understood")
	}
	if _, ok, err := usage.Told(&resp.UnknownTags); ok || err != nil {
		t.Errorf("%v %v", ok, err)
	}
	if err := table.Report().Tell(&resp.UnknownTags); err != nil {
		t.Fatal(err)
	}
	r, ok, err := usage.Told(&resp.UnknownTags)
	if err != nil || !ok || len(r.Clients) != 1 || r.Clients[0].Requests != 1 {
		t.Errorf("%+v %v %v", r, ok, err)
	}
}

// What Kafka 4 refuses is what its table says. Of Produce that says 0, which is a lie.
func TestRefusedIsWhatKafkaSays(t *testing.T) {
	var kafka struct {
		Keys []struct{ Key, Min, Max int16 }
	}
	text, err := os.ReadFile("../../../broker/internal/api/testdata/kafka-4.4-versions.json")
	if err != nil {
		t.Fatal(err)
	}
	if err := json.Unmarshal(text, &kafka); err != nil || len(kafka.Keys) == 0 {
		t.Fatal(err)
	}
	for _, k := range kafka.Keys {
		first := k.Min
		if k.Key == 0 {
			first = 3
		}
		for version := range k.Max + 1 {
			if got := usage.Refused(k.Key, version); got != (version < first) {
				t.Errorf("key %d version %d: refused %v", k.Key, version, got)
			}
		}
	}
}

func BenchmarkCount(b *testing.B) {
	table := usage.New(time.Now)
	b.ReportAllocs()
	b.RunParallel(func(pb *testing.PB) {
		for pb.Next() {
			table.Count("a client of ordinary length", 1, 12, "127.0.0.1:40000")
		}
	})
}
