package status

import (
	"io"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/internal/inspect/groups"
)

// printLosses lists the groups whose offsets have moved on from records that the log had dropped.
func printLosses(w io.Writer, c *cli.Command, list []groups.Loss) {
	now := time.Now()
	for i, l := range list {
		if i == shownStatusTroubles && c.String("output") != output.Wide {
			output.Say(w, "and %d more; -o wide shows all", len(list)-i)
			break
		}
		output.PrintLoss(w, l, profile.Commands(c), now)
	}
}
