package tests

import (
	"strings"
	"testing"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
)

func TestNoFlagOfAnyCommandLosesAValue(t *testing.T) {
	parallel(t)
	root := app.Root()
	for path, c := range allCommands() {
		for _, f := range c.Flags {
			values := [2]string{"=1", "=2"}
			switch f.(type) {
			case *cli.StringSliceFlag, cmdline.ArgumentFlag:
				continue
			case *cli.BoolFlag:
				values = [2]string{"", "=false"}
			case *cli.DurationFlag:
				values = [2]string{"=1s", "=2s"}
			}
			first := "--" + f.Names()[0] + values[0]
			for _, name := range f.Names() {
				second := " --" + name + values[1]
				for _, line := range []string{path + " " + first + second, first + " " + path + second} {
					if err := cmdline.Parse(root, strings.Fields(line)).Err; err == nil || !strings.Contains(err.Error(), "given twice") {
						t.Errorf("%s: %v", line, err)
					}
				}
				if err := cmdline.Parse(root, strings.Fields(path+" "+first+" --"+name+values[0])).Err; err != nil {
					t.Errorf("%s, with the same value twice: %v", path, err)
				}
			}
		}
	}
}

func TestValuesThatContradictEachOtherAreRefused(t *testing.T) {
	// A line that is accepted by mistake must not reach the default endpoint.
	t.Setenv("MUSTER_REGISTRY_ROOT", "invalid")
	for line, want := range map[string]string{
		"consume --exclude a --exclude b":                                                   "--exclude takes one value, but is given twice: --exclude a and --exclude b",
		"consume t -Ga -g b":                                                                "given twice",
		"offsets reset g -t a --to-offset 1 -t b --to-offset 2":                             "given twice",
		"consume t -G g --from-beginning --set auto.offset.reset=latest":                    "--from-beginning and --set auto.offset.reset=latest disagree",
		"consume t -G g --id a --set consumer.id=b":                                         "disagree",
		"consume t -G g --streams 2 --set num.streams=3":                                    "disagree",
		"consume t -G g --strategy sticky --set partition.assignment.strategy=range":        "disagree",
		"consume t --isolation-level read_committed --set isolation.level=read_uncommitted": "disagree",
		"consume t --set enable.auto.commit=false --set auto.commit.enable=true":            "disagree",
		"consume t -o json -o text":                                                         "-o json and -o text disagree",
		"consume t -o 5 -o end":                                                             "disagree",
		"consume t -o s@1 -o s@2":                                                           "disagree",
		"topics create t --config retention.ms=1 --config retention.ms=2":                   "disagree",
		"topics alter t --config retention.ms=1 --config retention.ms=2":                    "disagree",
		// These agree, and so get as far as the root.
		"consume t -G g --from-beginning --set auto.offset.reset=earliest --strategy range --set partition.assignment.strategy=RangeAssignor": "--registry-root",
		"consume t -o json -o s@1 -o e@2 -o json": "--registry-root",
	} {
		mustCall(t, 2, line, want)
	}
	mustCall(t, 1, "server --topic-config retention.ms=1,segment.ms=5 --topic-config retention.ms=2 --data-dir "+t.TempDir(), "disagree")
}
