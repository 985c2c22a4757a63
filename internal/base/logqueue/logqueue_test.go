package logqueue

import (
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// sink is a log whose reader the test plays.
type sink struct {
	open  chan struct{} // writes wait until it is closed
	delay time.Duration

	mu    sync.Mutex
	err   error
	lines []string
}

func blockedSink() *sink { return &sink{open: make(chan struct{})} }

func openSink(delay time.Duration) *sink {
	s := &sink{open: make(chan struct{}), delay: delay}
	close(s.open)
	return s
}

func (s *sink) Write(text []byte) (int, error) {
	<-s.open
	time.Sleep(s.delay)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.err != nil {
		return 0, s.err
	}
	s.lines = append(s.lines, string(text))
	return len(text), nil
}

func (s *sink) fail(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.err = err
}

var gapReport = regexp.MustCompile(`^time=\S+ level=WARN msg="log lines were dropped.*" (.*)\n$`)

// read returns the lines without their padding, and of a report only its counts.
func (s *sink) read() (lines []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.lines {
		lines = append(lines, strings.TrimSpace(gapReport.ReplaceAllString(l, "$1")))
	}
	return lines
}

// quarter returns a line that takes a quarter of the buffer.
func quarter(name string) []byte {
	return []byte(name + strings.Repeat(" ", Size/4-lineOverhead-len(name)))
}

func wantLines(t *testing.T, s *sink, want ...string) {
	t.Helper()
	if got := s.read(); !slices.Equal(got, want) {
		t.Errorf("the log has %q, want %q", got, want)
	}
}

func TestALogThatKeepsUpHasTheLineWhenWriteReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openSink(time.Millisecond)
		fmt.Fprint(New(s), "a")
		wantLines(t, s, "a")
	})
}

func TestABlockedLogCostsOneShortWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := blockedSink()
		q, began := New(s), time.Now()
		for range 100 {
			fmt.Fprint(q, "a")
			time.Sleep(time.Second)
		}
		if waited := time.Since(began) - 100*time.Second; waited != waitBudget {
			t.Errorf("the writer has waited for %s", waited)
		}
		close(s.open)
		q.Flush()
		wantLines(t, s, slices.Repeat([]string{"a"}, 100)...)
	})
}

func TestASlowLogCostsOnlyTheBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openSink(3 * time.Millisecond)
		q, began := New(s), time.Now()
		for range 3000 {
			fmt.Fprint(q, "a")
		}
		if waited := time.Since(began); waited > waitBudget {
			t.Errorf("the writer has waited for %s", waited)
		}
		q.Flush()
		if n := len(s.read()); n != 3000 {
			t.Errorf("%d lines have arrived before the exit", n)
		}
	})
}

func TestAFullBufferDropsVitalLinesLast(t *testing.T) {
	for given, want := range map[string][]string{
		"a b c d":         {"a", "b", "c", "d"},
		"a b c d e f":     {"a", "b", "c", "d", "dropped=2 audit=0"},
		"a B c d E f":     {"a", "B", "c", "dropped=2 audit=0", "E"},
		"a b C D E F G h": {"dropped=4 audit=1", "C", "D", "E", "F"},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := blockedSink()
			q := New(s)
			fmt.Fprint(q, "stuck")
			for name := range strings.FieldsSeq(given) {
				_, _ = q.write(quarter(name), name == strings.ToUpper(name))
			}
			if got, want := q.Dropped(), uint64(len(strings.Fields(given))-4); got != want {
				t.Errorf("%s: %d lines count as dropped, want %d", given, got, want)
			}
			close(s.open)
			q.Flush()
			fmt.Fprint(q, "later")
			q.Flush()
			wantLines(t, s, slices.Concat([]string{"stuck"}, want, []string{"later"})...)
		})
	}
}

func TestRefusedLinesAreReportedWhenTheLogWorksAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openSink(0)
		q := New(s)
		s.fail(syscall.EPIPE)
		fmt.Fprint(q, "a")
		fmt.Fprint(q.Vital(), "b")
		q.Wait(t.Context())
		s.fail(nil)
		fmt.Fprint(q, "c")
		wantLines(t, s, "dropped=2 audit=1", "c")
	})
}

func TestAFullFileThatDoesNotBlockLosesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openSink(0)
		q := New(s)
		s.fail(syscall.EAGAIN)
		fmt.Fprint(q, "a")
		s.fail(nil)
		q.Flush()
		wantLines(t, s, "a")
	})
}

func TestAnExitWaitsForALimitedTime(t *testing.T) {
	for delay, want := range map[time.Duration]time.Duration{time.Hour: stoppedLimit, time.Second: slowLimit} {
		synctest.Test(t, func(t *testing.T) {
			q := New(openSink(delay))
			for range 100 {
				fmt.Fprint(q, "a")
			}
			began := time.Now()
			q.Flush()
			if waited := time.Since(began); waited != want {
				t.Errorf("with %s for each line, the exit waits for %s, want %s", delay, waited, want)
			}
			q.Wait(t.Context())
		})
	}
}

func TestAnExitDoesNotWaitTwice(t *testing.T) {
	for spent, want := range map[time.Duration]time.Duration{time.Second: stoppedLimit - time.Second, stoppedLimit: leastLimit} {
		synctest.Test(t, func(t *testing.T) {
			q := New(openSink(time.Hour))
			fmt.Fprint(q, "a")
			q.ShortenFlush(spent)
			began := time.Now()
			q.Flush()
			if waited := time.Since(began); waited != want {
				t.Errorf("after %s, the exit waits for %s more, want %s", spent, waited, want)
			}
			q.Wait(t.Context())
		})
	}
}

func TestAPacedWriterLosesNothingToASlowLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openSink(blockedAfter / 2)
		q := New(s)
		for range 20 {
			_, _ = q.Paced().Write(quarter("a"))
		}
		q.Wait(t.Context())
		wantLines(t, s, slices.Repeat([]string{"a"}, 20)...)
	})
}

func TestAPacedWriterWaitsOnceForABlockedLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := blockedSink()
		q := New(s)
		began := time.Now()
		for range 20 {
			_, _ = q.Paced().Write(quarter("a"))
			synctest.Wait() // or the buffer may seem full for one pause, before the first line has left it
		}
		if waited := time.Since(began); waited != blockedAfter || q.Dropped() != 15 || q.Unwritten() != 20 {
			t.Errorf("waited %s, dropped %d, unwritten %d", waited, q.Dropped(), q.Unwritten())
		}
		close(s.open)
		q.Wait(t.Context())
		if q.Unwritten() != 15 {
			t.Errorf("%d lines are unwritten in the end", q.Unwritten())
		}
	})
}

func TestThePiecesOfALineAreDroppedAndCountedAsOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := blockedSink()
		q := New(s)
		w := q.Paced()
		const lines = 1000
		start, end := strings.Repeat("a", 100), strings.Repeat("b", 10_000)+"\n"
		for range lines {
			_, _ = w.Write([]byte(start))
			synctest.Wait()
			_, _ = w.Write([]byte(end))
		}
		if q.Unwritten() != lines {
			t.Errorf("%d lines are unwritten", q.Unwritten())
		}
		close(s.open)
		q.Wait(t.Context())
		log := strings.Join(s.lines, "")
		delivered := strings.Count(log, start+end)
		rest := gapReport.ReplaceAllString(strings.ReplaceAll(log, start+end, ""), "$1")
		if want := fmt.Sprintf("dropped=%d audit=0", lines-delivered); rest != want {
			t.Errorf("besides whole lines, the log has %.200q, want %q", rest, want)
		}
	})
}

func TestAReportBeginsItsOwnLine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openSink(0)
		q := New(s)
		w := q.Paced()
		for _, piece := range []struct {
			text string
			err  error
		}{{"start", nil}, {"middle", syscall.EPIPE}, {"end\n", nil}, {"next\n", nil}} {
			s.fail(piece.err)
			_, _ = w.Write([]byte(piece.text))
			q.Wait(t.Context())
		}
		if log := strings.Join(s.lines, ""); !regexp.MustCompile(`^start\ntime=.* dropped=1 audit=0\nnext\n$`).MatchString(log) {
			t.Errorf("the log has %q", log)
		}
	})
}

func TestTheHandlerKeepsTheVitalMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := blockedSink()
		q := New(s)
		log := slog.New(q.Handler(nil, "audit")).With("part", "p").WithGroup("g")
		for q.Dropped() == 0 {
			log.Info("other", "text", "msg=audit")
		}
		log.Info("audit", "text", "at least as long as the others")
		close(s.open)
		Of(log).Flush()
		if lines := s.read(); !strings.Contains(lines[len(lines)-1], "msg=audit part=p g.text=") {
			t.Errorf("the log ends with %q", lines[len(lines)-2:])
		}
		Of(slog.New(slog.DiscardHandler)).Flush()
	})
}
