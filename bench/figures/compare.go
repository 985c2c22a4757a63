package main

import (
	"fmt"
	"io"
	"slices"
	"strings"
	"text/tabwriter"
)

// comparison is what Muster and Kafka 4.4 had when they were asked for the same, in turn.
type comparison struct {
	Section  string     `json:"section"`
	Name     string     `json:"name"`
	Measures []*measure `json:"measures"`
}

// measure is one thing of both. Ratios are of runs that followed each other, so that
// what else the machine did is in them as little as can be.
type measure struct {
	Name   string  `json:"name"`
	Muster runs    `json:"muster"`
	Kafka  runs    `json:"kafka_4_4"` // none without -kafka
	Ratio  *judged `json:"ratio"`     // of Muster to Kafka; null where it says nothing
}

// comparison finds the one of that name, or begins it.
func (b *bench) comparison(section, name string) *comparison {
	for _, c := range b.comparisons {
		if c.Section == section && c.Name == name {
			return c
		}
	}
	c := &comparison{Section: section, Name: name}
	b.comparisons = append(b.comparisons, c)
	return c
}

// measure finds the one of that name, or begins it. Without a ratio both are only shown.
func (c *comparison) measure(name string, ratio *judged) *measure {
	for _, m := range c.Measures {
		if m.Name == name {
			return m
		}
	}
	m := &measure{Name: name, Ratio: ratio}
	c.Measures = append(c.Measures, m)
	return m
}

// add takes a run of each; kafka is nil if there was none.
func (m *measure) add(muster float64, kafka *float64) {
	m.Muster.add(muster)
	if kafka == nil {
		return
	}
	m.Kafka.add(*kafka)
	if m.Ratio != nil && *kafka > 0 {
		m.Ratio.add(muster / *kafka)
	}
}

func (m *measure) String() string {
	text := number(m.Muster.Median)
	if len(m.Kafka.Runs) > 0 {
		text += " : " + number(m.Kafka.Median)
	}
	if m.Ratio != nil && len(m.Ratio.Runs) > 0 {
		text += fmt.Sprintf(" = %.2f", m.Ratio.Median)
		if verdict := m.Ratio.verdict(); verdict != "" {
			text += " " + verdict
		}
	}
	return text
}

// printComparisons prints a table for each section, in Markdown.
func printComparisons(w io.Writer, comparisons []*comparison) error {
	// A table is a section, whatever was measured between its lines.
	var sections []string
	for _, c := range comparisons {
		if !slices.Contains(sections, c.Section) {
			sections = append(sections, c.Section)
		}
	}
	for _, section := range sections {
		t := tabwriter.NewWriter(w, 0, 0, 1, ' ', 0)
		begun := false
		for _, c := range comparisons {
			if c.Section != section {
				continue
			}
			if !begun {
				fmt.Fprintf(t, "\n| %s, Muster : Kafka 4.4\t|", section)
				for _, m := range c.Measures {
					fmt.Fprintf(t, " %s\t|", m.Name)
				}
				fmt.Fprintf(t, "\n| ---\t|%s\n", strings.Repeat(" ---\t|", len(c.Measures)))
				begun = true
			}
			fmt.Fprintf(t, "| %s\t|", c.Name)
			for _, m := range c.Measures {
				fmt.Fprintf(t, " %s\t|", m)
			}
			fmt.Fprintln(t)
		}
		if err := t.Flush(); err != nil {
			return err
		}
	}
	return nil
}
