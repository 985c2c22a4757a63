package conformance

import (
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
)

const examplePartitions = 4

// A workerExample is a program of the manual. For each item, it prints the partition and the item's number.
type workerExample struct {
	page, heading, file, group string
	words                      int    // how many of the command line's last words are the program
	timeout                    string // the format of the flag for a session timeout in ms
	prepare                    func(*exampleRun)
}

// The manual's programs and command lines, as they are printed, skip no item and never run twice for a
// partition. They repeat items only after a fault.
func TestWorkerExamples(t *testing.T) {
	for _, tool := range []string{"python3", "flock"} {
		if _, err := exec.LookPath(tool); err != nil {
			missing(t, "python3 and flock must be installed")
		}
	}
	for name, e := range map[string]workerExample{
		"shell":  {"records.md", "Process records with a command", "ship-all", "shop", 1, "--set=zookeeper.session.timeout.ms=%d", (*exampleRun).prepareOrders},
		"Python": {"workers.md", "Resume at a checkpoint", "crawl.py", "crawl", 2, "--session-timeout=%dms", (*exampleRun).prepareShards},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newExampleRun(t, e)
			rounds := 1
			if soaking() {
				rounds = 5
			}
			for range rounds {
				r.moveGracefully()
				r.injectFaults()
			}
			for _, m := range r.members {
				m.stopInOrder()
			}
			next, repeats := r.judge()
			for _, p := range r.describe(e.group).Partitions {
				if p.Offset == nil || *p.Offset != next[p.Partition] {
					t.Errorf("partition %d is not committed at %d", p.Partition, next[p.Partition])
				}
			}
			t.Logf("%v items; the faults repeated %d", next, repeats)
		})
	}
}

// exampleRun is two members that run an example.
type exampleRun struct {
	*cluster
	example workerExample
	line    []string // the manual's arguments of muster, with the witness as the program
	members [2]*process
}

// witness starts the example. All its processes inherit the lock, so a second command of the partition finds it taken.
const witness = `#!/bin/sh
exec >>journal 9>lock.$MUSTER_PARTITION
flock -n -E 99 9
[ $? != 99 ] || echo "partition $MUSTER_PARTITION has two commands"
echo $$ >pid.$MUSTER_PARTITION
exec `

func newExampleRun(t *testing.T, e workerExample) *exampleRun {
	page := must(t, func() ([]byte, error) { return os.ReadFile("../docs/" + e.page) })
	blocks := regexp.MustCompile("(?s)# " + e.heading + "\n.*?```\\w+\n(.*?)```\\s*```sh\nmuster (.*?)```").FindStringSubmatch(string(page))
	if blocks == nil {
		t.Fatalf("the manual has no example under %q", e.heading)
	}
	r := &exampleRun{cluster: newCluster(newSandbox(t)), example: e}
	line := strings.Fields(blocks[2])
	program := len(line) - e.words
	r.save(e.file, blocks[1])
	r.save("witness", witness+strings.Join(line[program:], " ")+"\n")
	r.save("journal", "")
	r.line = append(line[:program], "./witness")
	r.startDaemon()
	e.prepare(r)
	for i := range r.members {
		r.startMember(i, exampleSession)
	}
	return r
}

func (r *exampleRun) save(name, text string) {
	if err := os.WriteFile(r.path(name), []byte(text), 0o700); err != nil {
		r.t.Fatal(err)
	}
}

func (r *exampleRun) prepareShards() {
	r.tool("topics", "create", "shards", "--no-log", "--partitions", strconv.Itoa(examplePartitions))
}

// prepareOrders writes more records than the run can finish.
func (r *exampleRun) prepareOrders() {
	r.save("ship", "#!/bin/sh\nsleep 0.05\necho $MUSTER_PARTITION $1\n")
	r.tool("topics", "create", "orders", "--partitions", strconv.Itoa(examplePartitions))
	var lines []byte
	for i := range 20_000 {
		lines = fmt.Appendln(lines, i)
	}
	for p := range examplePartitions {
		r.feed(lines, r.muster, "produce", "orders", "--partition", strconv.Itoa(p), "--etcd-endpoints", r.etcd)
	}
}

// Session timeouts in ms. Only the member that is to be frozen has the short one.
const exampleSession, frozenSession = 60_000, 6_000

func (r *exampleRun) startMember(i, session int, more ...string) {
	head := []string{r.muster, r.line[0], "--etcd-endpoints", r.etcd, fmt.Sprint("--id=m", i), fmt.Sprintf(r.example.timeout, session)}
	r.members[i] = r.start("member", nil, nil, slices.Concat(head, more, r.line[1:])...)
	r.awaitShare(i, 0)
}

// awaitShare waits until a member has begun more than so many partitions, and all partitions get on.
func (r *exampleRun) awaitShare(i, before int) {
	until(r.t, patience, "the member has a partition", func() bool { return r.begun(i) > before })
	r.awaitProgress()
}

func (r *exampleRun) begun(i int) int {
	return r.members[i].timesLogged("partition assigned") + r.members[i].timesLogged("child started")
}

func (r *exampleRun) awaitProgress() {
	r.t.Helper()
	before, _ := r.judge()
	for p := range before {
		until(r.t, patience, fmt.Sprint("partition ", p, " gets on"), func() bool {
			now, _ := r.judge()
			return now[p] > before[p]+1
		})
	}
}

// judge reads the journal, and returns the next item of each partition and the number of repeated items.
func (r *exampleRun) judge() (next [examplePartitions]int64, repeats int) {
	r.t.Helper()
	journal := string(must(r.t, func() ([]byte, error) { return os.ReadFile(r.path("journal")) }))
	for line := range strings.Lines(journal[:strings.LastIndexByte(journal, '\n')+1]) {
		var p, item int64
		switch _, err := fmt.Sscanln(line, &p, &item); {
		case err != nil || p >= examplePartitions:
			r.t.Fatalf("the journal says: %s", line)
		case item > next[p]:
			r.t.Fatalf("partition %d has skipped from item %d to %d", p, next[p], item)
		case item < next[p]:
			repeats++
		default:
			next[p]++
		}
	}
	return next, repeats
}

// moveGracefully rolls both members, one of them with a restart window, and then pauses and drains.
func (r *exampleRun) moveGracefully() {
	group := r.example.group
	_, before := r.judge()
	r.members[0].stopInOrder()
	r.startMember(0, exampleSession)
	for _, window := range []string{"60s", "0s"} {
		r.members[1].stopInOrder()
		r.startMember(1, exampleSession, "--restart-window", window)
	}

	r.tool("groups", "pause", group)
	paused, _ := r.judge()
	for _, p := range r.describe(group).Partitions {
		if p.Offset == nil || *p.Offset != paused[p.Partition] {
			r.t.Errorf("partition %d is paused, and not committed at %d", p.Partition, paused[p.Partition])
		}
	}
	if now, _ := r.judge(); now != paused {
		r.t.Errorf("the work went on from %v to %v during the pause", paused, now)
	}
	r.tool("groups", "resume", group)
	r.awaitProgress()

	r.tool("groups", "drain", group, "m0")
	r.awaitProgress()
	begun := r.begun(0)
	r.tool("groups", "drain", group, "m0", "--undo")
	r.awaitShare(0, begun)
	if _, after := r.judge(); after != before {
		r.t.Errorf("graceful moves have repeated %d items", after-before)
	}
}

// injectFaults kills a program, kills a member, and freezes a member until it has lost its partitions.
func (r *exampleRun) injectFaults() {
	kills := func() (n int) {
		for _, m := range r.members {
			n += m.timesLogged("signal: killed") + m.timesLogged("exit status 137") // the latter if a shell is in between
		}
		return n
	}
	before := kills()
	until(r.t, patience, "a program is killed", func() bool {
		text, _ := os.ReadFile(r.path("pid.0"))
		pid, _ := strconv.Atoi(strings.TrimSpace(string(text)))
		if dir, _ := os.Readlink(fmt.Sprintf("/proc/%d/cwd", pid)); dir == r.dir { // the pid is not another's by now
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
		return kills() > before
	})
	r.awaitProgress()

	begun := r.begun(1)
	r.members[0].signal(syscall.SIGKILL)
	r.awaitShare(1, begun)
	r.startMember(0, frozenSession)

	begun = r.begun(1)
	r.members[0].freeze()
	r.awaitShare(1, begun)
	begun = r.begun(0)
	r.members[0].thaw()
	r.awaitShare(0, begun)
	r.members[0].stopInOrder()
	r.startMember(0, exampleSession)
}
