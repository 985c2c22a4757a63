package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
)

// recordColumns names the fields of a line that .ci/soak appends to the record when a shard ends.
const recordColumns = "SHARD ENDED COMMIT SEED HOURS VERDICT SECONDS"

// An entry is a line of the record.
type entry struct {
	line                   string
	shard, commit, verdict string
	hours, seconds         int
}

// readRecord returns the entries in the order of the file. That order decides what came later, so a clock
// that was wrong does no harm.
func readRecord(path string) (entries []entry, err error) {
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the record: %w", err)
	}
	for line := range strings.Lines(string(text)) {
		// A full disk may have cut a line short.
		if f := strings.Fields(line); len(f) == len(strings.Fields(recordColumns)) {
			e := entry{line: line, shard: f[0], commit: f[2], verdict: f[5]}
			e.hours, _ = strconv.Atoi(f[4]) // a pass without hours settles nothing
			e.seconds, _ = strconv.Atoi(f[6])
			entries = append(entries, e)
		}
	}
	return entries, nil
}

// printRecord prints the last run of each shard, beginning with the shard that has waited longest.
func printRecord(out io.Writer, path string, shards []string) error {
	entries, err := readRecord(path)
	if err != nil {
		return err
	}
	last := map[string]int{} // counted from 1
	for i, e := range entries {
		last[e.shard] = i + 1
	}
	shards = slices.Clone(shards)
	slices.SortStableFunc(shards, func(a, b string) int { return last[a] - last[b] })

	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	printRow := func(line string) { fmt.Fprintln(table, strings.Join(strings.Fields(line), "\t")) }
	printRow(recordColumns)
	for _, shard := range shards {
		if n := last[shard]; n > 0 {
			printRow(entries[n-1].line)
		} else {
			printRow(shard + " never - - - - -")
		}
	}
	return table.Flush()
}

// printOwed prints a line "SHARD REASON" for each shard that the commit is owed. A shard is settled by a pass
// of at least that many hours on the commit or a descendant, in a clean checkout. Any later failure undoes that,
// wherever it happened, because a search may find on any commit what it has missed on this one.
//
// The longest shards come first, so that none of them runs alone at the end.
func printOwed(out io.Writer, path, commit string, hours int, shards []string) error {
	entries, err := readRecord(path)
	if err != nil {
		return err
	}
	if _, err := git("rev-parse", "--verify", "--end-of-options", commit+"^{commit}"); err != nil {
		return fmt.Errorf("find the commit %s: %w", commit, err)
	}
	descends := map[string]bool{}
	counts := func(e entry) bool {
		if _, known := descends[e.commit]; !known {
			// Git knows no commit "…-dirty", and none that a rebase has dropped from this clone.
			_, err := git("merge-base", "--is-ancestor", "--end-of-options", commit, e.commit)
			descends[e.commit] = err == nil
		}
		return descends[e.commit] && e.hours >= hours
	}
	reasons, seconds := map[string]string{}, map[string]int{}
	for _, shard := range shards {
		reasons[shard] = "has never run"
		seconds[shard] = math.MaxInt
	}
	for _, e := range entries {
		if e.verdict == "passed" {
			seconds[e.shard] = e.seconds
		}
		switch settled := reasons[e.shard] == ""; {
		case e.verdict == "FAILED":
			reasons[e.shard] = "has failed on " + e.commit
		case e.verdict == "passed" && counts(e):
			reasons[e.shard] = ""
		case e.verdict == "passed" && !settled:
			reasons[e.shard] = fmt.Sprintf("has last passed on %s with HOURS=%d", e.commit, e.hours)
		}
	}
	owed := slices.DeleteFunc(slices.Clone(shards), func(shard string) bool { return reasons[shard] == "" })
	slices.SortStableFunc(owed, func(a, b string) int { return cmp.Compare(seconds[b], seconds[a]) })
	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	for _, shard := range owed {
		fmt.Fprintf(table, "%s\t%s\n", shard, reasons[shard])
	}
	return table.Flush()
}
