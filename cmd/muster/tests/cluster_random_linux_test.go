//go:build integration

package tests

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// A machine runs one node from its own copy of the node's folder.
type machine struct {
	id           int
	host, folder string
	lost         bool
	log          *locked.Buffer // of the last start
	process      *os.Process
	ended        chan struct{}
}

func (m *machine) runs() bool {
	select {
	case <-m.ended:
		return false
	default:
		return m.process != nil
	}
}

func (m *machine) stop(signal syscall.Signal) {
	if m.runs() {
		_ = m.process.Signal(signal) // it may have ended meanwhile
		<-m.ended
	}
}

// An operator has three machines, and knows only what the messages and the manual say.
type operator struct {
	*testing.T
	random   *rand.Rand
	dir      string
	machines []*machine
	said     map[string]string // by command line, to keep repetitions out of the log
}

// newHost returns a loopback address of this test's own, since the folders have the usual ports.
// A listener reserves it.
func newHost(t *testing.T) string {
	for i := range 250 * 250 {
		host := fmt.Sprintf("127.88.%d.%d", i/250, 1+i%250)
		if l, err := net.Listen("tcp", host+":2378"); err == nil {
			t.Cleanup(func() { l.Close() })
			return host
		}
	}
	t.Fatal("no loopback address is free")
	return ""
}

func newOperator(t *testing.T, seed uint64) *operator {
	o := &operator{T: t, random: rand.New(rand.NewPCG(seed, 0)), dir: t.TempDir(), said: map[string]string{}}
	var hosts string
	for id := 1; id <= 3; id++ {
		m := &machine{id: id, host: newHost(t), folder: t.TempDir(), log: new(locked.Buffer)}
		o.machines, hosts = append(o.machines, m), hosts+" "+m.host
	}
	t.Cleanup(func() {
		for _, m := range o.machines {
			m.stop(syscall.SIGKILL)
			if text := m.log.String(); t.Failed() || strings.Contains(text, "panic") {
				t.Errorf("daemon %d:\n%s", m.id, text[max(0, len(text)-3000):])
			}
		}
	})
	mustCall(t, 0, "cluster init --name prod --dir "+o.dir+hosts)
	o.installAll()
	o.restartAll()
	o.heal()
	mustCall(t, 0, "topics create orders --partitions 3"+o.login())
	return o
}

func (o *operator) login() string {
	for _, name := range []string{"admin.profile", "*/node.profile"} {
		if files, _ := filepath.Glob(filepath.Join(o.dir, name)); len(files) > 0 {
			return " --profile " + files[0]
		}
	}
	return ""
}

func (o *operator) run(line string) (ok bool, says string) {
	status, stdout, stderr := call(o.T, strings.Fields(strings.NewReplacer("'", "", " DIR", " "+o.dir).Replace(line))...)
	if stdout+stderr != o.said[line] {
		o.Logf("%s $ muster %s\n%s%s", time.Now().Format(time.TimeOnly), line, stdout, stderr)
	}
	o.said[line] = stdout + stderr
	return status == 0, stdout + stderr
}

func (o *operator) left() []*machine {
	return slices.DeleteFunc(slices.Clone(o.machines), func(m *machine) bool { return m.lost })
}

func (o *operator) lostMachine() *machine {
	if i := slices.IndexFunc(o.machines, func(m *machine) bool { return m.lost }); i >= 0 {
		return o.machines[i]
	}
	return nil
}

func (o *operator) copyFolder(from, to string) {
	names, _ := filepath.Glob(from + "/*.*")
	for _, name := range names {
		data, err := os.ReadFile(name)
		if err == nil {
			err = os.MkdirAll(to, 0o700)
		}
		if err != nil {
			o.Fatal(err)
		}
		write(o, filepath.Join(to, filepath.Base(name)), string(data))
	}
}

func (o *operator) install(m *machine) { o.copyFolder(filepath.Join(o.dir, m.host), m.folder) }

func (o *operator) installAll() {
	for _, m := range o.left() {
		o.install(m)
	}
}

func (o *operator) start(m *machine) {
	cmd := exec.Command(os.Args[0], "server", "--config", m.folder+"/muster.conf", "--data-dir", m.folder+"/data")
	ended := make(chan struct{})
	m.log, m.ended = new(locked.Buffer), ended
	cmd.Env, cmd.Stderr = append(os.Environ(), asMuster+"=1"), m.log
	if err := cmd.Start(); err != nil {
		o.Fatal(err)
	}
	m.process = cmd.Process
	go func() {
		_ = cmd.Wait() // the log says why
		close(ended)
	}()
}

var startOutcome = regexp.MustCompile(`ready broker=|cannot reach its cluster|waiting for most members|waits to join|start waits`)

// awaitStart waits until a daemon serves, ends, or says what it waits for.
func (o *operator) awaitStart(m *machine) {
	wait.Within(o, 2*wait.Patience, func() string { return unless(!m.runs() || startOutcome.MatchString(m.log.String()), m.log) })
}

func (o *operator) restart(list ...*machine) {
	for _, m := range list {
		o.Logf("restart daemon %d", m.id)
		m.stop(syscall.SIGTERM)
	}
	for _, m := range list {
		o.start(m)
	}
	for _, m := range list {
		o.awaitStart(m)
	}
}

func (o *operator) restartAll() { o.restart(o.left()...) }

func (o *operator) restartInTurn() {
	for _, m := range o.left() {
		o.restart(m)
	}
}

// replace follows "Replace a lost node" of the manual, on a machine with another address.
func (o *operator) replace(m *machine) {
	member := fmt.Sprint("muster-", m.id)
	if ok, says := o.run("cluster remove " + member + o.login()); !ok && !strings.Contains(says, "etcd has 0 members") {
		o.follow(says)
		return
	}
	host := newHost(o.T)
	ok, says := o.run("cluster add " + host + " --replace " + m.host + " --dir " + o.dir)
	if strings.Contains(says, "give muster-ID") {
		ok, says = o.run("cluster add " + host + " --replace " + member + " --dir " + o.dir)
	}
	if !ok {
		o.follow(says)
		return
	}
	m.host, m.folder, m.lost = host, o.TempDir(), false
	o.install(m)
	if strings.Contains(says, "only after stage 2") {
		return
	}
	o.restart(m)
}

var (
	suggestedRenewal  = regexp.MustCompile(`(?:with|run): muster (cluster renew --dir \S+)`)
	suggestedNewCA    = regexp.MustCompile(`have expired, muster (cluster renew --new-ca --dir \S+)`)
	suggestedRotation = regexp.MustCompile(`run muster (cluster rotate-ca (?:--again )?--dir [^\s,]+)`)
	suggestedRemoval  = regexp.MustCompile(`if (\S+) at \S+ is lost, run: muster (cluster remove [^;\n]+)`)
)

// follow does what a message says, and reports whether it has said anything. It leaves the next run of a
// rotation to heal.
func (o *operator) follow(says string) bool {
	obey := func(line string) {
		_, next := o.run(line)
		// An expired profile adds its notice to each message.
		if next != says {
			o.follow(next)
		}
	}
	has := func(text string) bool { return strings.Contains(says, text) }
	removal := suggestedRemoval.FindStringSubmatch(says)
	switch {
	case suggestedNewCA.MatchString(says) && o.hasExpired():
		obey(suggestedNewCA.FindStringSubmatch(says)[1])
	case suggestedRotation.MatchString(says):
		obey(suggestedRotation.FindStringSubmatch(says)[1])
	case suggestedRenewal.MatchString(says):
		obey(suggestedRenewal.FindStringSubmatch(says)[1])
	case removal != nil && o.lostMachine() != nil && removal[1] == fmt.Sprint("muster-", o.lostMachine().id):
		o.run(removal[2])
	case has("start the others with their current folders"):
		for _, m := range o.left() {
			if !m.runs() || !m.log.Contains("ready broker=") {
				o.install(m)
			}
			if !m.runs() {
				o.restart(m)
			}
		}
	case has("install each node's folder, and restart all daemons at once"):
		o.installAll()
		o.restartAll()
	case has("install each node's folder, and restart the daemons"):
		o.installAll()
		o.restartInTurn()
	case has("install each node's folder"), has("copy each node.pem"):
		o.installAll()
	default:
		return false
	}
	return true
}

// hasExpired reports whether the profile or a certificate of a machine has.
func (o *operator) hasExpired() bool {
	files := []string{strings.Replace(strings.TrimPrefix(o.login(), " --profile "), "node.profile", "node.pem", 1)}
	for _, m := range o.left() {
		files = append(files, m.folder+"/node.pem")
	}
	return slices.ContainsFunc(files, func(file string) bool { return time.Now().After(certificatesIn(o.T, file)[0].NotAfter) })
}

// heal follows the status and the logs until the three daemons are healthy, and no rotation is under way.
func (o *operator) heal() {
	wait.Within(o, 6*time.Minute, func() string {
		healthy, says := o.run("status --settle 1ms" + o.login())
		_, stage := o.run("cluster rotate-ca --status --dir " + o.dir)
		rotates := !strings.Contains(stage, "no rotation")
		if healthy && strings.Contains(says, "3 daemons up") && !rotates {
			return ""
		}
		for _, m := range o.left() {
			if m.log.Contains("install its current folder") && !m.log.Contains("ready broker=") {
				o.install(m)
			}
			if !m.runs() {
				o.restart(m)
			}
		}
		has := func(text string) bool { return strings.Contains(says, text) }
		switch lost := o.lostMachine(); {
		case suggestedRenewal.MatchString(says):
			o.follow(says)
		case has("certificate-expiring"), has("expired at"):
			o.command("renew")
		case lost != nil && has(fmt.Sprint("daemon ", lost.id, " is down")) && o.random.IntN(2) == 0:
			o.replace(lost)
		case rotates && strings.Contains(stage, "stage 1") && has("no etcd at"):
			o.follow(stage)
		case rotates, has("muster cluster rotate-ca"):
			o.command("rotate-ca")
		case has("cas-differ"), has("need a restart"):
			o.installAll()
			o.restartInTurn()
		}
		return says
	})
}

// command runs a command of muster cluster, and follows its message.
func (o *operator) command(words string) {
	_, says := o.run("cluster " + words + " --dir " + o.dir)
	o.follow(says)
}

// expire lets all certificates end, if it can issue short ones.
func (o *operator) expire() {
	ok, says := o.run("cluster renew --valid-for 8s --dir " + o.dir)
	if !ok {
		return
	}
	o.follow(says)
	wait.Until(o, "the certificates expire", o.hasExpired)
}

// loseNode waits for no health, but keeps the quorum: a second loss needs muster recover.
func (o *operator) loseNode() {
	_, members := o.run("cluster members" + o.login())
	if o.lostMachine() == nil && len(regexp.MustCompile(`(leader|voter) .* yes`).FindAllString(members, -1)) == 3 {
		m := o.machines[o.random.IntN(3)]
		o.Logf("daemon %d is lost", m.id)
		m.stop(syscall.SIGKILL)
		m.lost = true
	}
}

// loseDirectory leaves what the manual says to collect from the nodes.
func (o *operator) loseDirectory() {
	o.dir = o.TempDir()
	for _, m := range o.left() {
		o.copyFolder(m.folder, filepath.Join(o.dir, m.host))
	}
}

func (o *operator) disturb() {
	someone := o.left()[o.random.IntN(len(o.left()))]
	events := []struct {
		name   string
		weight int
		happen func()
	}{
		{"a run of the rotation", 6, func() { o.command("rotate-ca") }},
		{"a run whose message nobody reads", 2, func() { o.run("cluster rotate-ca --dir " + o.dir) }},
		{"a rotation is abandoned", 1, func() { o.command("rotate-ca --abandon") }},
		{"a renewal", 1, func() { o.command("renew") }},
		{"expiry", 3, o.expire},
		{"one node gets its folder", 1, func() { o.install(someone) }},
		{"one node restarts", 2, func() { o.restart(someone) }},
		{"a node is lost", 3, o.loseNode},
		{"a lost node is taken out of the directory", 2, func() {
			if m := o.lostMachine(); m != nil {
				o.run("cluster remove " + m.host + " --dir " + o.dir)
			}
		}},
		{"the key of the CA is lost", 1, func() { os.Remove(o.dir + "/ca-key.pem") }},
		{"the directory is lost", 1, o.loseDirectory},
	}
	var lots []int
	for i, e := range events {
		lots = append(lots, slices.Repeat([]int{i}, e.weight)...)
	}
	e := events[lots[o.random.IntN(len(lots))]]
	o.Log("---", e.name)
	e.happen()
}

func TestMessagesLeadToAHealthyCluster(t *testing.T) {
	soak.Only(t, "restarts three daemons many times, and waits for certificates to expire")
	for _, seed := range soak.Seeds(t, soak.Rounds(1, 3)) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			o := newOperator(t, seed)
			for range 8 + o.random.IntN(12) {
				o.disturb()
			}
			o.Log("--- the operator follows the messages")
			o.heal()
			mustCall(t, 0, "brokers describe 3"+o.login(), "orders")
		})
	}
}

func TestNodeWithAnOutdatedFolderIsToldSo(t *testing.T) {
	soak.Only(t, "restarts three daemons twice")
	t.Parallel()
	o := newOperator(t, 1)
	m, outdated := o.machines[2], t.TempDir()
	for stage := 1; stage <= 4; stage++ {
		wait.Within(t, 2*time.Minute, func() string {
			ok, says := o.run("cluster rotate-ca --cut-off --dir " + o.dir)
			o.follow(says)
			return unless(ok, says)
		})
		if stage == 1 {
			o.copyFolder(m.folder, outdated)
		}
	}
	o.copyFolder(outdated, m.folder)
	o.restart(m)
	if !m.log.Contains("the other nodes refuse this node's certificate") || m.log.Contains("muster recover") {
		t.Errorf("want the advice to install the folder, and none to recover:\n%s", m.log)
	}
	awaitCall(t, "status --settle 1ms"+o.login(), m.host+":2380 runs, but its certificate is not accepted")
	_, says := o.run("cluster rotate-ca --dir " + o.dir)
	if removal := suggestedRemoval.FindStringSubmatch(says); removal == nil || strings.Contains(removal[2], "--dir") {
		t.Errorf("want the advice to remove a lost node without --dir: %s", says)
	}
	o.heal()
}
