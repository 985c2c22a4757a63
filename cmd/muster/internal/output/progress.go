package output

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/internal/base/pause"
)

// progressInterval is the pause between two lines of progress.
const progressInterval = 2 * time.Second

// ShowProgress prints what state returns from time to time, unless it is the same as before.
func ShowProgress(ctx context.Context, c *cli.Command, state func() string) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var work sync.WaitGroup
	work.Go(func() {
		for last := ""; pause.Sleep(ctx, progressInterval); {
			if text := state(); text != last {
				last = text
				Notice(c, "%s", text)
			}
		}
	})
	return func() {
		cancel()
		work.Wait()
	}
}

// EverySecond returns what prints how far long work is, a line each second at most. It
// must not be called concurrently.
func EverySecond(c *cli.Command, format string) func(n int) {
	next := time.Now().Add(time.Second)
	return func(n int) {
		if now := time.Now(); now.After(next) {
			next = now.Add(time.Second)
			fmt.Fprintf(c.ErrWriter, format+"\n", n)
		}
	}
}
