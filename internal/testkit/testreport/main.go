// Command testreport condenses the output of "go test -json" for the scripts in .ci.
//
//	testreport follow       read one run from stdin; print each package and each failure
//	testreport seeds DIR    print the seeds that tests logged
//	testreport summary DIR  print the slowest packages and tests, one line per step, the first failures and the totals
//
// DIR has a file "steps" with a line "NAME EXIT-STATUS SECONDS" per step, and a
// file NAME.json for each step that ran tests. Follow and summary exit with
// status 1 if anything failed.
package main

import (
	"errors"
	"fmt"
	"io"
	"os"
)

// errFailed means that the report, which is already printed, shows a failure.
var errFailed = errors.New("failed")

func main() {
	if err := report(os.Args[1:], os.Stdin, os.Stdout); err != nil {
		if !errors.Is(err, errFailed) {
			fmt.Fprintln(os.Stderr, "testreport:", err)
		}
		os.Exit(1)
	}
}

func report(args []string, in io.Reader, out io.Writer) error {
	switch {
	case len(args) == 1 && args[0] == "follow":
		r, err := readEvents(in, out)
		switch {
		case err != nil:
			return err
		case r.broken || r.failed > 0:
			return errFailed
		case r.passed == 0 && os.Getenv("CI") == "true":
			return errors.New("no test ran")
		}
		return nil
	case len(args) == 2 && (args[0] == "seeds" || args[0] == "summary"):
		steps, err := readSteps(args[1])
		if err != nil {
			return err
		}
		if args[0] == "seeds" {
			printSeeds(out, steps)
			return nil
		}
		printSlowest(out, steps)
		return printTotals(out, steps)
	}
	return errors.New("usage: testreport follow | seeds DIR | summary DIR")
}
