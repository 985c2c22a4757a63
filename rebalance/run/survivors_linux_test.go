package run

import (
	"bufio"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/isolate"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// This file lets children hide their processes at random. It asks neither the watchdog nor /proc what still runs,
// and judges only by the lines that those processes write.
//
// Each helper is a shell script whose first argument is its line, "<fence> <pid of the child> <helper>". It
// writes to descriptor 9, and descriptor 8 is the test binary, because another user may open neither by name.

func quote(script string) string { return "'" + strings.ReplaceAll(script, "'", `'\''`) + "'" }

// shell returns the command that runs a script with the helper's line.
func shell(script string) string { return "/bin/sh -c " + quote(script) + ` sh "$1"` }

// relay returns a script in which each process writes once, starts the next one and exits.
func relay(wrapper string) string {
	const next = ` /bin/sh -c "$0" "$0" "$1" $(($2 + 1)) &`
	hop := `[ $2 -lt 200000 ] || exit; echo "$1" >&9; ` + wrapper + next
	return "exec /bin/sh -c " + quote(hop) + " " + quote(hop) + ` "$1" 0`
}

const steady = `n=0; while [ $((n += 1)) -lt 20000 ]; do echo "$1" >&9; /bin/sleep 0.01; done`

// randomHelper returns a script that does its work below several disguises.
func randomHelper(r *rand.Rand) string {
	script := []string{steady, steady, "trap '' TERM; " + steady, `exec /proc/self/fd/8 disguise writer "$1"`,
		relay(""), relay("setsid"), "trap '' TERM; " + relay("setsid")}[r.IntN(7)]
	wrappers := []string{"setsid", "env -i", "env -i A=b", unmarkLimit, "setsid env -i " + unmarkLimit}
	if os.Getuid() == 0 {
		const nobody = "setpriv --reuid 65534 --regid 65534 --clear-groups"
		wrappers = append(wrappers, nobody, "setsid "+nobody+" env -i "+unmarkLimit) // the second is what a login does
	}
	for range r.IntN(4) {
		wrapper := wrappers[r.IntN(len(wrappers))]
		if strings.Contains(script, "setpriv") && strings.Contains(wrapper, "setpriv") {
			continue // only root may change the user
		}
		// The parent is replaced, waits, or exits.
		script = fmt.Sprintf([]string{"exec %s", "%s; exit", "%s &"}[r.IntN(3)], wrapper+" "+shell(script))
	}
	return script
}

// writeRetitled is the work of a helper that has overwritten its environment.
func writeRetitled(line string) {
	overwriteEnvironment()
	journal := os.NewFile(9, "journal")
	for range 20000 {
		fmt.Fprintln(journal, line)
		time.Sleep(10 * time.Millisecond)
	}
	os.Exit(1)
}

// A shift is one ownership, and what the journal has shown of its latest child.
type shift struct {
	o       *membership.Ownership
	end     func()
	helpers int
	child   int          // the pid
	working map[int]bool // the helpers of that child that have written since the last step
}

// A journal has the lines of all helpers in the order in which they were written.
type journal struct {
	*bench
	lines    *bufio.Reader
	partial  string
	shifts   map[int64]*shift // by their fence
	released map[int64]bool
	replaced map[[2]int64]bool // the fence and pid of each child whose successor has written
	story    []string
}

// read judges the new lines.
func (j *journal) read() {
	for {
		text, err := j.lines.ReadString('\n')
		j.partial += text
		if err != nil {
			return
		}
		var fence int64
		var child, helper int
		if _, err := fmt.Sscan(j.partial, &fence, &child, &helper); err != nil {
			j.t.Fatalf("line %q: %v", j.partial, err)
		}
		j.partial = ""
		s := j.shifts[fence]
		if j.released[fence] || j.replaced[[2]int64{fence, int64(child)}] {
			j.t.Fatalf("helper %d of fence %d works on after its child's end", helper, fence)
		}
		if child != s.child {
			j.replaced[[2]int64{fence, int64(s.child)}] = true
			s.child, s.working = child, map[int]bool{}
		}
		s.working[helper] = true
	}
}

// begin gives a partition a new owner, whose child starts new helpers.
func (j *journal) begin(r *rand.Rand, partition int32) *shift {
	fence := int64(len(j.shifts) + 1)
	s := &shift{helpers: 1 + r.IntN(2)}
	script := "exec 9>>$D/journal 8<$SELF\n"
	for helper := range s.helpers {
		script += fmt.Sprintf("set -- \"%d $$ %d\"; %s &\n", fence, helper, shell(randomHelper(r)))
	}
	script += []string{"", "trap 'sleep 0.03; exit' TERM; ", "trap '' TERM; "}[r.IntN(3)] + "sleep 600 & wait; wait\n"
	if err := os.WriteFile(filepath.Join(j.dir, fmt.Sprint(fence)), []byte(script), 0o600); err != nil {
		j.t.Fatal(err)
	}
	j.story = append(j.story, fmt.Sprintf("partition %d gets fence %d:\n%s", partition, fence, script))
	s.o, _, s.end = membership.NewOwnership(j.session, rebalance.Want{Partition: registry.Partition{Topic: "t", Number: partition}}, fence, nil)
	j.shifts[fence] = s
	j.r.Begin([]*membership.Ownership{s.o})
	return s
}

// awaitWork waits until each owner's latest child has all its helpers at work. A survivor has that time to show itself.
func (j *journal) awaitWork(current []*shift) {
	for range 3 {
		j.read()
		for _, s := range current {
			clear(s.working)
		}
		wait.For(j.t, func() string {
			j.read()
			for _, s := range current {
				if len(s.working) < s.helpers {
					return fmt.Sprintf("the child of fence %d works with the helpers %v of %d", s.o.Token, s.working, s.helpers)
				}
			}
			return ""
		})
	}
}

// release ends a shift by a move or a loss, and returns when the next owner may start.
func (j *journal) release(s *shift, lost bool) {
	j.story = append(j.story, fmt.Sprintf("fence %d ends; lost: %t", s.o.Token, lost))
	if lost {
		s.end()
		j.r.Lost(s.o, "test")
	}
	over := make(chan struct{})
	go func() {
		defer close(over)
		j.r.Drain(s.o)
		j.r.followChildren(s.o.Partition)(j.t.Context())
	}()
	wait.Until(j.t, "the end of the child", func() bool {
		select {
		case <-over:
			return true
		default:
			return false
		}
	})
	j.read()
	j.released[s.o.Token] = true
	s.end()
}

func TestNoProcessSurvivesItsPartition(t *testing.T) {
	if !isolate.Run(t, nil) {
		return
	}
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("SELF", self)
	for _, seed := range soak.Seeds(t, soak.Rounds(4, 60), 21735980371100, 21735980371104) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) { hideAtRandom(t, seed) })
	}
}

func hideAtRandom(t *testing.T, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 0))
	var log locked.Buffer
	watchdog := watchdogCommand()
	if seed%4 == 0 {
		watchdog = oldKernelWatchdog()
	}
	j := &journal{shifts: map[int64]*shift{}, released: map[int64]bool{}, replaced: map[[2]int64]bool{}}
	j.bench = newBenchWith(t, Config{Command: []string{"sh", "-c", ". $D/{fence}"}, Grace: 100 * time.Millisecond, limits: patientLimits,
		Watchdog: watchdog, Membership: membership.Config{Logger: slog.New(slog.NewTextHandler(&log, nil))}})
	file, err := os.Create(filepath.Join(j.dir, "journal"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	j.lines = bufio.NewReader(file)
	defer func() {
		for _, s := range j.shifts {
			s.end()
			j.r.Lost(s.o, "the test is over")
		}
		if t.Failed() {
			t.Logf("%s\n%s", strings.Join(j.story, "\n"), log.String())
		}
	}()
	current := []*shift{j.begin(r, 0), j.begin(r, 1), j.begin(r, 2)}
	for range 6 {
		if r.IntN(4) > 0 { // otherwise the end meets helpers that are still hiding
			j.awaitWork(current)
		}
		partition := r.IntN(len(current))
		j.release(current[partition], r.IntN(2) == 0)
		current[partition] = j.begin(r, int32(partition))
	}
	j.awaitWork(current)
}
