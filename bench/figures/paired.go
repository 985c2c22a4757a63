package main

import (
	"fmt"
	"math"
)

// A contest compares two daemons whose rates differ by less than the machine's noise.
type contest struct {
	section, ratio string
	target         float64 // the second's rate is at least this share of the first's
}

// A pairedLoad is measured on both daemons of a contest.
type pairedLoad struct {
	name, unit string
	rounds     int                           // in each run
	turn       func(*store) (float64, error) // returns a rate
	ratios     []float64                     // of the rounds of all runs
}

// alternate runs rounds in the orders ABBA and BAAB, in which a steady drift cancels out.
func (b *bench) alternate(c contest, l *pairedLoad, stores []*store) error {
	for _, s := range stores {
		if _, err := l.turn(s); err != nil {
			return fmt.Errorf("warm up %s: %w", s.name, err)
		}
	}
	for round := range l.rounds {
		var sums [2]float64
		for _, side := range []int{0, 1, 1, 0} {
			side ^= round % 2
			rate, err := l.turn(stores[side])
			if err != nil {
				return fmt.Errorf("%s: %w", stores[side].name, err)
			}
			sums[side] += rate
			b.figure(c.section, l.name+", "+stores[side].name, l.unit).add(rate)
		}
		l.ratios = append(l.ratios, sums[1]/sums[0])
	}
	mean, _ := geometricMean(l.ratios[len(l.ratios)-l.rounds:])
	b.figure(c.section, l.name+", "+c.ratio+", by run", "times").add(mean)
	return nil
}

// conclude judges all rounds of a load together.
func (b *bench) conclude(c contest, l *pairedLoad) {
	mean, margin := geometricMean(l.ratios)
	b.figure(c.section, l.name+", "+c.ratio+", all rounds", "times").atLeast(c.target).add(mean)
	b.figure(c.section, l.name+", two standard errors of that", "times").add(margin)
}

// geometricMean returns that mean of at least two ratios, and twice its standard error.
func geometricMean(ratios []float64) (mean, margin float64) {
	n := float64(len(ratios))
	var center, squares float64
	for _, r := range ratios {
		center += math.Log(r) / n
	}
	for _, r := range ratios {
		off := math.Log(r) - center
		squares += off * off
	}
	return math.Exp(center), 2 * math.Exp(center) * math.Sqrt(squares/(n-1)/n)
}
