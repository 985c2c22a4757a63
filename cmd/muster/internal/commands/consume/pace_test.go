package consume

import (
	"fmt"
	"testing"
	"time"
)

const (
	ms           = time.Millisecond
	pipeCapacity = 64 << 10
)

// A modelReader reads a pipe in calculated time.
type modelReader struct {
	readBytes int
	// cost returns the time for a read that completes some records, when the reader has finished done records before.
	cost func(done, records int) time.Duration
}

// A modelRound has the times at which a round was written and taken, and at which the reader had finished it.
type modelRound struct {
	records                  int
	written, taken, finished time.Duration
}

// feed passes a backlog to the reader, as a pipeFeeder does.
func (r modelReader) feed(records, recordBytes int) []modelRound {
	return r.feedLate(records, recordBytes, -1, 0)
}

// feedLate is feed on a busy machine, which notices the take of one round late.
func (r modelReader) feedLate(records, recordBytes, lateRound int, late time.Duration) (rounds []modelRound) {
	var p pace
	var last modelRound
	for done := 0; done < records; {
		size, delay := p.nextRound()
		size = min(size, maxRoundBytes/recordBytes+1, max(records-done-1, 1))
		round := modelRound{records: size, written: last.taken + delay}
		round.finished = max(round.written, last.finished)
		for read := 0; read < size*recordBytes; {
			n := min(r.readBytes, pipeCapacity, size*recordBytes-read)
			complete := (read+n)/recordBytes - read/recordBytes
			round.taken = round.finished
			round.finished += r.cost(done, complete)
			read += n
			done += complete
		}
		if len(rounds) == lateRound {
			round.taken += late
		}
		if last.records > 0 {
			p.observe(last.records, size, round.taken-last.taken, false)
		}
		last = round
		rounds = append(rounds, round)
	}
	return rounds
}

// longestHandoff returns the most work that the reader has had ahead of it.
func longestHandoff(rounds []modelRound) (longest time.Duration) {
	for _, round := range rounds {
		longest = max(longest, round.finished-round.written)
	}
	return longest
}

func TestReaderByChunksNeedsAtMostTwiceTheTimeOfAFullPipe(t *testing.T) {
	for _, cost := range []time.Duration{2 * ms, 20 * ms, 70 * ms, 100 * ms, 150 * ms, 200 * ms, 300 * ms, 500 * ms, 1500 * ms, 10 * time.Second} {
		for _, recordBytes := range []int{2, 7, 55, 200, 1000, 5000, 20_000, 33_000, 100_000} {
			for _, readBytes := range []int{1024, 4096, 8192, 16 << 10, 64 << 10, 1 << 20} {
				for _, reads := range []int{15, 80, 1000} {
					records := max(reads*min(readBytes, pipeCapacity)/recordBytes, 1)
					rounds := modelReader{readBytes, func(int, int) time.Duration { return cost }}.feed(records, recordBytes)
					full := time.Duration(max(reads, recordBytes/readBytes+1)) * cost
					if took := rounds[len(rounds)-1].finished; took > 2*full {
						t.Errorf("%d records of %d B, in reads of %d B that cost %s: took %s, and %s from a full pipe", records, recordBytes, readBytes, cost, took, full)
					}
				}
			}
		}
	}
}

func TestReaderByChunksKeepsLargeRoundsWhenItsCostChanges(t *testing.T) {
	const records, recordBytes = 200_000, 55
	costs := []time.Duration{2 * ms, 20 * ms, 300 * ms, 450 * ms, 1500 * ms}
	for _, before := range costs {
		for _, after := range costs {
			for _, at := range []int{1, 3, 100, records / 2} {
				reads := 0
				modelReader{pipeCapacity, func(done, _ int) time.Duration {
					if reads++; done < at {
						return before
					}
					return after
				}}.feed(records, recordBytes)
				if full := records * recordBytes / pipeCapacity; reads > 3*full/2 {
					t.Errorf("%s, and %s from record %d: %d reads, and %d from a full pipe", before, after, at, reads, full)
				}
			}
		}
	}
}

func TestSteadyReaderByLinesDelaysAHandoffByASecondOrTwoRecords(t *testing.T) {
	const recordBytes = 50
	for _, cost := range []time.Duration{ms / 100, ms, 10 * ms, 60 * ms, 100 * ms, 150 * ms, 300 * ms, time.Second, time.Minute} {
		for _, readBytes := range []int{recordBytes, 4096, pipeCapacity} {
			for _, connects := range []time.Duration{0, cost} {
				t.Run(fmt.Sprint(cost, readBytes, connects), func(t *testing.T) {
					rounds := modelReader{readBytes, func(done, records int) time.Duration {
						if done == 0 {
							return connects + cost
						}
						return time.Duration(records) * cost
					}}.feed(50_000, recordBytes)
					if got, want := longestHandoff(rounds[2:]), max(time.Second-lastRoundWait, 2*cost); got > want {
						t.Errorf("a handoff can wait for %s, want at most %s", got, want)
					}
				})
			}
		}
	}
}

func TestTakeThatIsNoticedLateCausesNoLongRound(t *testing.T) {
	const cost = 20 * ms
	reader := modelReader{pipeCapacity, func(_, records int) time.Duration { return time.Duration(records) * cost }}
	for round := 4; round < 60; round++ {
		for late := 5 * ms; late < 300*ms; late += 5 * ms {
			if got := longestHandoff(reader.feedLate(3000, 50, round, late)); got > time.Second {
				t.Fatalf("round %d, %s late: a handoff can wait for %s", round, late, got)
			}
		}
	}
}

func TestRoundsShrinkForAReaderByLinesThatSlowsDown(t *testing.T) {
	const quick, recordBytes = 50_000, 50
	for _, cost := range []time.Duration{ms, 4 * ms, 100 * ms, time.Second} {
		for _, readBytes := range []int{recordBytes, 4096, pipeCapacity} {
			rounds := modelReader{readBytes, func(done, records int) time.Duration {
				if done < quick {
					return time.Duration(records) * time.Microsecond
				}
				return time.Duration(records) * cost
			}}.feed(2*quick, recordBytes)
			for done := 0; done < quick; rounds = rounds[1:] {
				done += rounds[0].records
			}
			// The round in which the reader slows down still looks quick, so the next few are too large.
			if got, want := longestHandoff(rounds[6:]), max(time.Second-lastRoundWait, 2*cost); got > want {
				t.Errorf("%s for a record, in reads of %d B: a handoff can wait for %s, want at most %s", cost, readBytes, got, want)
			}
		}
	}
}

func TestWaitForRecordsIsNoCostOfTheReader(t *testing.T) {
	var p pace
	for range 100 {
		p.observe(1, 1, time.Second, true)
		if records, delay := p.nextRound(); records != 1 || delay != 0 {
			t.Fatalf("the next round has %d records, and waits for %s", records, delay)
		}
	}
}

func TestStandstillOfTheReaderDelaysNoRound(t *testing.T) {
	const records, cost = 40, time.Second
	for at := range records {
		rounds := modelReader{pipeCapacity, func(done, records int) time.Duration {
			if done <= at && at < done+records {
				return time.Hour
			}
			return time.Duration(records) * cost
		}}.feed(records, 50)
		if took := rounds[len(rounds)-1].finished; took > time.Hour+records*cost {
			t.Errorf("with a standstill of an hour at record %d, all records take %s", at, took)
		}
	}
}
