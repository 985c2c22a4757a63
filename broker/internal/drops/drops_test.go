package drops

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"
)

func TestDropLastsAfterItsLastRepeat(t *testing.T) {
	table, start := New(prometheus.NewRegistry(), nil), time.Now()
	drop := Drop{ClientID: "shop", Host: "10.0.0.1", Topic: "orders", Err: fmt.Errorf("too large: %w", kerr.MessageTooLarge)}
	table.Note(drop, start)
	table.Note(drop, start.Add(time.Minute))
	texts := table.Texts(start.Add(Lasts))
	if len(texts) != 1 || !strings.HasPrefix(texts[0], "client shop at 10.0.0.1, topic orders (2 refusals, ") || !strings.Contains(texts[0], "max.message.bytes") {
		t.Errorf("got %q", texts)
	}
	later := start.Add(time.Minute + Lasts)
	if texts := table.Texts(later); len(texts) > 0 {
		t.Errorf("still reported: %q", texts)
	}
	table.Note(drop, later)
	if texts := table.Texts(later); len(texts) != 1 || !strings.Contains(texts[0], "(1 refusal, ") {
		t.Errorf("after a pause: %q", texts)
	}
}

func TestTableIsBoundedAndKeepsTheLatest(t *testing.T) {
	metrics, start := prometheus.NewPedanticRegistry(), time.Now()
	table := New(metrics, nil)
	for i := range 3 * maxRows {
		table.Note(Drop{ClientID: fmt.Sprint(i, "\xff\n", strings.Repeat("x", 30_000)), Topic: "\xfe", Err: errors.New("\x1b[2J")}, start.Add(time.Duration(i)))
	}
	all := strings.Join(table.Texts(start), " ")
	if len(all) > maxRows*1000 || !strings.Contains(all, fmt.Sprint(3*maxRows-1, "?")) || strings.ContainsAny(all, "\n\x1b") {
		t.Errorf("%d bytes: %.300s", len(all), all)
	}
	if families, err := metrics.Gather(); err != nil || len(families[0].Metric) != maxRows {
		t.Errorf("the metric is not gathered whole: %v", err)
	}
}
