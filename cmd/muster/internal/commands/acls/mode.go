package acls

import (
	"context"
	"io"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/access"
)

func lowerModeCommand() *cli.Command {
	return &cli.Command{
		Name: "lower-mode", Usage: "let daemons that do not enforce ACLs serve clients again",
		Description: "Once all daemons have had --acls enforce, a laxer daemon serves no client until you run this command. It needs only etcd.\n" +
			"Then restart the daemons with the new mode. If one starts while all have enforce, the cluster records that again.",
		Flags: connect.Flags(), Action: lowerMode,
	}
}

// loweredMode is the result of acls lower-mode.
type loweredMode struct {
	Lowered bool `json:"lowered"` // false if the cluster had not recorded enforce
}

func lowerMode(ctx context.Context, c *cli.Command) error {
	if err := cmdline.NoArguments(c); err != nil {
		return err
	}
	return connect.WithTool(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		lowered, err := access.LowerMode(ctx, cl.Store, cl.Root)
		if err != nil {
			return err
		}
		return output.Show(c, loweredMode{lowered}, func(w io.Writer) {
			if lowered {
				output.Say(w, "lowered the mode: a daemon with --acls log or off now serves clients; the others enforce ACLs until you restart them")
				output.Say(w, "if a daemon starts while all have --acls enforce, the cluster records that mode again")
			} else {
				output.Say(w, "nothing to lower: the cluster has not recorded --acls enforce")
			}
		})
	})
}
