package consumer_test

import (
	"context"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/logtest"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry/memory"
)

func TestWarningsReachTheDefaultLoggerBeforeRunReturns(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		log := logtest.NewBlocked()
		logtest.SetDefault(t, log)
		cfg := consumer.Config{Store: memory.New(), Group: "g", Topics: map[string]int32{"misspelled": 1}}
		c, err := consumer.New(cfg, func(context.Context, *consumer.Record) error { return nil })
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		time.AfterFunc(time.Minute+time.Second, log.Release)
		if err := c.Run(ctx); err != nil || !log.HasLine("WARN", "group=g", "misspelled") {
			t.Errorf("error %v; log:\n%s", err, log)
		}
	})
}
