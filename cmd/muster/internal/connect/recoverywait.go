package connect

import (
	"cmp"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/registry"
)

// RecoveryWaitFlag is the flag --wait of the commands that forget all leases.
func RecoveryWaitFlag() cli.Flag {
	return &cli.DurationFlag{Name: "wait", Value: registry.MaxTTL,
		Usage: "how long to wait until the former owners have stopped; at least the longest session timeout of your members, or 0 if none can still run"}
}

// RecoveryWait returns the wait of RecoveryWaitFlag.
func RecoveryWait(c *cli.Command) (registry.RecoveryWait, error) {
	wait := c.Duration("wait")
	if wait < 0 {
		return registry.RecoveryWait{}, cmdline.WrongUse("--wait %s: want 0 or more", wait)
	}
	return registry.RecoveryWait{For: cmp.Or(wait, registry.NoWait), Begins: func(wait time.Duration) {
		output.Notice(c, "waiting %gs, because a member that is cut off works on its partitions until its session timeout has passed; --wait sets this time", wait.Seconds())
	}}, nil
}
