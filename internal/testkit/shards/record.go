package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
)

// recordColumns names the fields of a line that .ci/soak appends to the record when a shard ends.
const recordColumns = "SHARD ENDED COMMIT SEED HOURS VERDICT SECONDS"

// printRecord prints the last run of each shard, beginning with the shard that has waited longest.
// The order of the lines decides that, so a clock that was wrong does no harm.
func printRecord(out io.Writer, path string, shards []string) error {
	text, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("read the record: %w", err)
	}
	lines := strings.Split(string(text), "\n")
	lastLine := map[string]int{} // counted from 1
	for i, line := range lines {
		// A full disk may have cut a line short.
		if fields := strings.Fields(line); len(fields) == len(strings.Fields(recordColumns)) {
			lastLine[fields[0]] = i + 1
		}
	}
	shards = slices.Clone(shards)
	slices.SortStableFunc(shards, func(a, b string) int { return lastLine[a] - lastLine[b] })

	table := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	printRow := func(line string) { fmt.Fprintln(table, strings.Join(strings.Fields(line), "\t")) }
	printRow(recordColumns)
	for _, shard := range shards {
		if n := lastLine[shard]; n > 0 {
			printRow(lines[n-1])
		} else {
			printRow(shard + " never - - - - -")
		}
	}
	return table.Flush()
}
