package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

const (
	// warmSample is the least time that one rate of a warm-up covers. Shorter rates are mostly noise.
	warmSample = 2 * time.Second
	// warmLevel is the least number of rates that must show no gain. A JVM can stay level for some
	// seconds while its compiler works.
	warmLevel = 5
	// warmGain is the factor by which a rate must exceed the best before it to count as a gain.
	warmGain  = 1.03
	warmLimit = 10 * time.Minute
)

// warmUp repeats a load on a JVM until its rate stops rising, and fails if the rate still rises after
// warmLimit. turn runs the load for the nth time and returns its rate; for a latency, that is the inverse.
func (b *bench) warmUp(ctx context.Context, name string, turn func(n int) (rate float64, err error)) error {
	var rates []float64
	began, n := time.Now(), 0
	for !stoppedRising(rates) {
		if time.Since(began) > warmLimit {
			return fmt.Errorf("warm up %s: the rate still rises after %s: %s", name, warmLimit, listRates(rates))
		}
		var sum, turns float64
		for sampled := time.Now(); time.Since(sampled) < warmSample; n++ {
			rate, err := turn(n)
			if err == nil {
				err = context.Cause(ctx)
			}
			if err != nil {
				return fmt.Errorf("warm up %s: %w", name, err)
			}
			sum += rate
			turns++
		}
		rates = append(rates, sum/turns)
	}
	b.progress("warmed up %s in %.0f s: %s", name, time.Since(began).Seconds(), listRates(rates))
	return nil
}

// warmServer is warmUp for a server that runs in a JVM. Any other server has nothing to compile, and gets one turn.
func (b *bench) warmServer(ctx context.Context, server *process, name string, turn func(n int) (rate float64, err error)) error {
	if server.isJVM() {
		return b.warmUp(ctx, name, turn)
	}
	if _, err := turn(0); err != nil {
		return fmt.Errorf("warm up %s: %w", name, err)
	}
	return nil
}

// stoppedRising reports whether the latest rates show no gain over the best rate before them. The latest
// are the last third, so a JVM that has risen for longer must also stay level for longer.
func stoppedRising(rates []float64) bool {
	earlier := len(rates) - max(warmLevel, len(rates)/3)
	return earlier > 0 && slices.Max(rates[earlier:]) <= warmGain*slices.Max(rates[:earlier])
}

func listRates(rates []float64) string {
	var list []string
	for _, rate := range rates {
		list = append(list, number(rate))
	}
	return strings.Join(list, " ")
}
