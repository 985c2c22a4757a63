package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"regexp"
	"strings"
	"text/tabwriter"
)

const (
	// growthFactor is how much larger the second estate of a dimension is than the first.
	growthFactor = 10
	// growthMark is the ratio of two costs above which a step is marked.
	growthMark = 15
)

// growthParts are the dimensions, and the two figures of wide topics.
var growthParts = []part{
	{"wide", (*bench).measureWide},
	dimension{"groups", 100, func(s *size, n int) { s.groups = n }}.part(),
	dimension{"topics", 100, func(s *size, n int) { s.topics = n }}.part(),
	dimension{"teams", 100, func(s *size, n int) { s.groups, s.topics, s.apart = n, n, true }}.part(),
	dimension{"partitions", 990, func(s *size, n int) { s.partitions = n }}.part(),
	dimension{"members", 10, func(s *size, n int) { s.members, s.partitions = n, max(200, 2*n) }}.part(),
}

// growthOptions are the flags of the section, which explain them.
type growthOptions struct {
	steps *regexp.Regexp
	usual int
}

func (o *growthOptions) defineFlags() {
	flag.Func("steps", "in growth, measure only the steps whose names match this `REGEXP`, such as 'offsets (import|lag)'", func(text string) (err error) {
		o.steps, err = regexp.Compile(text)
		return err
	})
	flag.IntVar(&o.usual, "usual", 0, "in growth, compare `N` groups, topics, teams, partitions or members with ten times as many, in place of each part's own number")
}

func (b *bench) measureGrowth(ctx context.Context) error {
	return b.runParts(ctx, "growth", growthParts)
}

// A size says how much an estate has of each thing. Its first topic has the partitions, and each other topic has two.
type size struct {
	groups, topics, partitions, members int
	apart                               bool // each stopped group has offsets only in a topic of its own
}

// A dimension is a thing of which an estate can have more.
type dimension struct {
	name  string
	usual int
	set   func(*size, int)
}

func (d dimension) part() part {
	return part{"more-" + d.name, func(b *bench, ctx context.Context) error { return b.grow(ctx, d) }}
}

// grow takes two estates through the steps, and compares their costs.
func (b *bench) grow(ctx context.Context, d dimension) error {
	members, err := b.buildCrowd(ctx, "")
	if err != nil {
		return err
	}
	table := &growthTable{Dimension: d.name, Usual: d.usual}
	if b.growth.usual > 0 {
		table.Usual = b.growth.usual
	}
	var estates [2]*grownEstate
	var failed error
	for i, n := range []int{table.Usual, table.Usual * growthFactor} {
		estates[i] = &grownEstate{site: &site{b: b}, crowd: members, size: size{groups: 1, topics: 1, partitions: 4, members: 1}}
		d.set(&estates[i].size, n)
		b.progress("growth: %d %s …", n, d.name)
		failed = errors.Join(failed, estates[i].run(ctx, "one", func() error { return estates[i].takeSteps(ctx) }))
	}
	// Both take the same steps in the same order, up to one that fails.
	marked := 0
	for i := range min(len(estates[0].costs), len(estates[1].costs)) {
		row := compareCosts(estates[0].costs[i], estates[1].costs[i])
		if row.Marked {
			marked++
		}
		table.Rows = append(table.Rows, row)
	}
	b.growthTables = append(b.growthTables, table)
	b.figure("growth", fmt.Sprintf("steps whose cost grows over %d times with %d times the %s", growthMark, growthFactor, d.name), "steps").target(0).add(float64(marked))
	return failed
}

// A cost is what one step takes. A step without a process of its own has the daemon's resident memory.
type cost struct {
	step                       string
	cpu, daemon, mib, requests float64
}

// A growthTable has the steps of one dimension.
type growthTable struct {
	Dimension string      `json:"dimension"`
	Usual     int         `json:"usual"`
	Rows      []growthRow `json:"steps"`
}

type growthRow struct {
	Step     string `json:"step"`
	CPU      rise   `json:"cpu_seconds"`
	Daemon   rise   `json:"daemon_cpu_seconds"`
	Memory   rise   `json:"peak_mib"`
	Requests rise   `json:"requests"`
	Marked   bool   `json:"marked"`
}

// A rise is one cost at both sizes.
type rise struct {
	Usual float64 `json:"usual"`
	Large float64 `json:"large"`
	Ratio float64 `json:"ratio"`
}

// Smaller costs count as these in a ratio. The kernel counts a running process's time in hundredths of a second, and the
// daemon sends a few requests of its own.
const (
	leastSeconds  = 0.05
	leastRequests = 10
)

func compareCosts(usual, large cost) growthRow {
	row := growthRow{Step: usual.step}
	compare := func(usual, large, least float64) rise {
		ratio := max(large, least) / max(usual, least)
		row.Marked = row.Marked || ratio > growthMark
		return rise{usual, large, ratio}
	}
	row.CPU = compare(usual.cpu, large.cpu, leastSeconds)
	row.Daemon = compare(usual.daemon, large.daemon, leastSeconds)
	row.Memory = compare(usual.mib, large.mib, 1)
	row.Requests = compare(usual.requests, large.requests, leastRequests)
	return row
}

func (r rise) text(decimals int) string {
	text := fmt.Sprintf("%.*f → %.*f = %.1f", decimals, r.Usual, decimals, r.Large, r.Ratio)
	if r.Ratio > growthMark {
		text += " MARKED"
	}
	return text
}

// printGrowth prints a table for each dimension, in Markdown.
func printGrowth(w io.Writer, tables []*growthTable) error {
	for _, table := range tables {
		t := tabwriter.NewWriter(w, 0, 0, 1, ' ', 0)
		fmt.Fprintf(t, "\n| %d → %d %s\t| CPU, s\t| the daemon's CPU, s\t| peak memory, MiB\t| requests\t|\n", table.Usual, table.Usual*growthFactor, table.Dimension)
		fmt.Fprintf(t, "|%s\n", strings.Repeat(" ---\t|", 5))
		for _, r := range table.Rows {
			fmt.Fprintf(t, "| %s\t| %s\t| %s\t| %s\t| %s\t|\n", r.Step, r.CPU.text(2), r.Daemon.text(2), r.Memory.text(0), r.Requests.text(0))
		}
		if err := t.Flush(); err != nil {
			return err
		}
	}
	return nil
}
