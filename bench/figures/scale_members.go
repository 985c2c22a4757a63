package main

import "context"

// compareStrategies gives the time that a leave takes with range as a multiple of that with sticky.
func (b *bench) compareStrategies(ctx context.Context) error {
	slowest := func(strategy string) *figure { return b.figure("leaves", strategy+": one leaves, 99 of 100", "s") }
	if len(slowest("sticky").Runs) == 0 {
		if err := b.measureLeaves(ctx); err != nil {
			return err
		}
	}
	b.figure("scale", "one of 100 members leaves, range : sticky, 99 of 100", "ratio").target(4).add(slowest("range").Median / slowest("sticky").Median)
	return nil
}
