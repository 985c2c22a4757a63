package audit

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestSteadyCommitsAreLoggedOnce(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var out locked.Buffer
		l, e := NewLog(slog.New(slog.NewTextHandler(&out, nil)), nil), Event{Action: "set offsets", Name: "shop"}
		for want := 1; want <= 2; want++ {
			for range 10 {
				l.RecordFirst(e)
				time.Sleep(time.Minute)
			}
			if strings.Count(out.String(), "\n") != want {
				t.Fatalf("want %d lines:\n%s", want, &out)
			}
			time.Sleep(3 * time.Minute)
		}
	})
}

func TestFloodOfCommitsHidesNoDeletion(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var out locked.Buffer
		l := NewLog(slog.New(slog.NewTextHandler(&out, nil)), nil)
		for i := range lineBurst + 5 {
			l.RecordFirst(Event{Name: fmt.Sprint(i)})
		}
		l.Record(Event{Action: "delete topic", Name: "orders"})
		if !out.HasLine("delete topic", "orders", "User:ANONYMOUS", "omitted=5") {
			t.Error("the deletion, or the count of omitted lines, is missing")
		}
	})
}

func TestRootWithoutAClusterStaysEmpty(t *testing.T) {
	st := memory.New()
	if err := Write(t.Context(), st, "/typo", Command{}); err != nil {
		t.Fatal(err)
	}
	if kvs, _, err := registry.List(t.Context(), st, "/", 0); len(kvs) > 0 || err != nil {
		t.Error(kvs, err)
	}
}
