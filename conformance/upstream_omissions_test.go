package conformance

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"
)

// The commands of docs/migrate.md and of "Admit old consumers" in docs/secure.md that change something.
const (
	hurriedServer  = guideServer + " --zookeeper-from zk1:2181"
	hurriedUser    = "muster users create old-shop --network 10.2.0.0/16"
	hurriedRead    = "muster acls create --user old-shop --operation read --topic orders --group shop"
	hurriedWrite   = "muster acls create --user old-shop --operation write --topic orders"
	hurriedTake    = "muster cutover take --all-idle"
	hurriedMigrate = "muster offsets migrate billing"
)

// An omission is a command that the user leaves out, or one of its flags.
type omission struct{ command, flag string }

func (o omission) String() string {
	if o.command == "" {
		return "nothing"
	}
	words := strings.Fields(o.command)
	name := strings.Join(words[1:3], " ")
	switch o.command {
	case hurriedServer:
		name = "server"
	case hurriedRead, hurriedWrite:
		name = "the grant to " + words[6]
	}
	return strings.TrimSpace(name + " " + o.flag)
}

// causes has what a refusal or "muster status" must say. With any other omission, the walk must reach its end.
var causes = map[omission]string{
	{hurriedServer, "--kafka"}:            `--zookeeper-from.* --kafka`,
	{hurriedServer, "--zookeeper-listen"}: `Connection refused`,
	{hurriedServer, "--zookeeper-from"}:   `add --zookeeper-from`,
	{hurriedUser, ""}:                     `has dropped records.*users create old-clients .*--network`,
	{hurriedUser, "--network"}:            `has dropped records.*users create old-clients .*--network`,
	{hurriedRead, ""}:                     `NoAuth`,
	{hurriedRead, "--user"}:               `--user|"user"`,
	{hurriedRead, "--operation"}:          `--operation|"operation"`,
	{hurriedRead, "--group"}:              `NoAuth`,
	{hurriedWrite, ""}:                    `has dropped records.*orders.*acls create --user old-shop --operation write --topic orders`,
	{hurriedWrite, "--user"}:              `--user|"user"`,
	{hurriedWrite, "--operation"}:         `--operation|"operation"`,
	{hurriedWrite, "--topic"}:             `--topic`,
	{hurriedTake, ""}:                     `audit.*import the group's offsets`,
	{hurriedTake, "--all-idle"}:           `--all-idle`,
}

// A hurriedWalk follows the guide in a cluster that enforces ACLs, and runs none of its checks. Its producer
// has acks=0, and its old consumers skip to the log end where they have no offset, both as by default.
type hurriedWalk struct {
	*kafka4Walk
	left  omission
	topic string
}

// newHurriedWalk ends the names of the topic and the groups with run, because the walks share one Kafka.
func newHurriedWalk(t *testing.T, k *upgradedKafka, run string, left omission) *hurriedWalk {
	c := newCluster(newSandbox(t))
	c.muster = plainBinary(c.sandbox)
	port := "127.0.0.1:" + freePorts(c.sandbox, 1)[0]
	w := &hurriedWalk{left: left, topic: "orders" + run, kafka4Walk: &kafka4Walk{behind: k, v082: newKafka082(c.sandbox),
		billing: &walkGroup{batches: &batches{sandbox: c.sandbox}, name: "billing" + run},
		audit:   &walkGroup{batches: &batches{sandbox: c.sandbox}, name: "audit" + run},
		guideShell: guideShell{cluster: c, hosts: strings.NewReplacer("zk1:2181", k.zookeeper, "kafka1:9092", k.direct, "node1:2181", port, "node1:9092", c.kafka,
			"10.0.0.0/8", "127.0.0.0/8", "10.2.0.0/16", "127.0.0.0/8", "orders", "orders"+run, "billing", "billing"+run, "--group shop", "--group billing"+run+" --group audit"+run)}}}
	k.createTopic(w.topic, movePartitions)
	t.Cleanup(func() { // the next walk's cluster would find these groups taken by another one
		for _, p := range c.procs {
			p.Kill()
		}
		host, chroot, _ := strings.Cut(k.zookeeper, "/")
		conn, _, err := zk.Connect([]string{host}, longestZooKeeperSession, zk.WithLogInfo(false))
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		deleteTree(conn, "/"+chroot+"/consumers/"+w.billing.name)
		deleteTree(conn, "/"+chroot+"/consumers/"+w.audit.name)
	})
	return w
}

func deleteTree(conn *zk.Conn, path string) {
	children, _, _ := conn.Children(path)
	for _, child := range children {
		deleteTree(conn, path+"/"+child)
	}
	_ = conn.Delete(path, -1)
}

// typed returns a command as the user types it, without the given flags and the omitted one.
func (w *hurriedWalk) typed(command string, without ...string) []string {
	if w.left.command == command {
		without = append(without, w.left.flag)
	}
	var words []string
	dropping := false
	for _, word := range strings.Fields(w.hosts.Replace(command))[1:] {
		if strings.HasPrefix(word, "--") {
			dropping = slices.Contains(without, word)
		}
		if !dropping {
			words = append(words, word)
		}
	}
	return words
}

func (w *hurriedWalk) namesCause(text string) bool {
	return causes[w.left] != "" && regexp.MustCompile(`(?s)`+causes[w.left]).MatchString(text)
}

// told ends the walk, because the user has been told of a problem.
func (w *hurriedWalk) told(by, text string) bool {
	w.t.Helper()
	if !w.namesCause(text) {
		w.t.Errorf("%s does not name the cause %q:\n%s", by, causes[w.left], text)
	}
	w.t.Logf("stopped by %s", by)
	return false
}

func (p *process) everything() string {
	return p.printed() + string(must(p.t, func() ([]byte, error) { return os.ReadFile(p.stderr) }))
}

func (w *hurriedWalk) tryTool(args ...string) (output string, ok bool) {
	p := w.start("tool", nil, nil, slices.Concat([]string{w.muster}, args, []string{"--etcd-endpoints", w.etcd})...)
	until(w.t, patience, "the command ends", func() bool { return !p.Running() })
	return p.everything(), p.Cmd.ProcessState.Success()
}

func (w *hurriedWalk) types(command string, more ...string) bool {
	if w.left == (omission{command: command}) {
		return true
	}
	out, ok := w.tryTool(append(w.typed(command), more...)...)
	return ok || w.told("a refusal of "+command, out)
}

func (w *hurriedWalk) serves(without ...string) bool {
	// The harness gives --listen, because its default is a fixed port.
	flags := w.typed(hurriedServer, append(without, "--listen")...)[1:]
	w.daemon = w.start("daemon", nil, nil, w.serverArgs(append(flags, "--acls", "enforce")...)...)
	until(w.t, patience, "the daemon is ready or refuses", func() bool { return !w.daemon.Running() || strings.HasPrefix(w.daemon.printed(), "ready") })
	return w.daemon.Running() || w.told("the daemon's refusal", w.daemon.everything())
}

// awaits waits for an event, unless a consumer is refused or "muster status" names the omission's cause first.
func (w *hurriedWalk) awaits(event string, consumer *process, happened func() bool) bool {
	w.t.Helper()
	began, asked := time.Now(), time.Now()
	var by, text, last string
	until(w.t, patience, event, func() bool {
		switch {
		case happened():
			return true
		case consumer != nil && (!consumer.Running() || w.daemon != nil && w.namesCause(consumer.everything())):
			by, text = "a refusal of the consumer", consumer.everything()
		case w.daemon != nil && time.Since(asked) > 2*time.Second:
			asked = time.Now()
			out, healthy := w.tryTool("status")
			if line, _, _ := strings.Cut(out, ":"); line != last {
				w.t.Log(out)
				last = line
			}
			if !healthy && w.namesCause(out) {
				by, text = fmt.Sprintf("muster status, after %.0f s", time.Since(began).Seconds()), out
			}
		}
		return by != ""
	})
	return by == "" || w.told(by, text)
}

// writes runs the console producer of 0.8.2.2 for one batch.
func (w *hurriedWalk) writes(brokers string) bool {
	w.t.Helper()
	in, out, err := os.Pipe()
	if err != nil {
		w.t.Fatal(err)
	}
	w.input = out
	w.producer = w.start("producer", in, nil, w.v082.java("kafka.tools.ConsoleProducer", "--broker-list", brokers, "--topic", w.topic,
		"--request-required-acks", "0", "--property", "parse.key=true")...)
	in.Close()
	w.send()
	out.Close()
	until(w.t, javaPatience, "the producer ends", func() bool { return !w.producer.Running() })
	return w.awaits("Kafka has all records", nil, func() bool {
		stored := 0
		for _, end := range w.behind.ends(w.topic) {
			stored += int(end)
		}
		return stored >= w.sent
	})
}

// reads waits until the group has printed each record. A repeat is no loss.
func (w *hurriedWalk) reads(g *walkGroup) bool {
	w.t.Helper()
	return w.awaits(g.name+" has read all records", g.consumer, func() bool {
		seen := map[string]bool{}
		for _, p := range g.readers {
			for line := range strings.Lines(p.printed()) {
				if words := strings.Fields(line); strings.HasSuffix(line, "\n") && len(words) > 0 {
					seen[words[len(words)-1]] = true
				}
			}
		}
		return len(seen) == w.sent
	})
}

func (w *hurriedWalk) startAt(g *walkGroup, zookeeper, reset string) bool {
	g.consumer = g.read(w.v082.startOldConsumer(oldConsumer{zookeeper: w.hosts.Replace(zookeeper), group: g.name, name: fmt.Sprint(g.name, "-", len(g.readers)),
		topics: []string{w.topic}, settings: []string{"auto.offset.reset=" + reset}}))
	if w.daemon != nil && w.left == (omission{hurriedRead, "--topic"}) { // the consumer waits for the grant, and must skip nothing
		until(w.t, javaPatience, "the consumer is denied", func() bool { return g.consumer.timesLogged("Error for partition") > 0 })
		w.left = omission{}
		w.types(hurriedRead)
	}
	return w.reads(g)
}

func stops(p *process) bool {
	p.stopInOrder()
	return true
}

// walk leaves unread records at each move. billing runs all the time, and audit is a job that rests.
func (w *hurriedWalk) walk() bool {
	step1 := w.writes(w.behind.direct) && w.startAt(w.audit, "zk1:2181", "smallest") && stops(w.audit.consumer) && w.startAt(w.billing, "zk1:2181", "smallest") &&
		w.serves() && w.types(hurriedUser) && w.types(hurriedRead) && w.types(hurriedWrite)
	step2 := step1 && stops(w.billing.consumer) && w.writes(w.kafka) && w.startAt(w.billing, "node1:2181", "largest") &&
		w.types(hurriedTake, "--idle-after", "0") // in place of the job's rest
	step3 := step2 && stops(w.daemon) && w.serves("--zookeeper-from") && w.writes(w.kafka) && w.reads(w.billing) && w.startAt(w.audit, "node1:2181", "largest")
	if !step3 || !w.types(hurriedMigrate) {
		return false
	}
	// The new consumer has its own default, so it skips whatever Kafka has no offset for.
	old := w.billing.consumer
	w.billing.consumer = w.billing.read(w.start("kcat", nil, nil, "kcat", "-b", w.behind.direct, "-G", w.billing.name, "-u", "-m", "60", w.topic))
	return w.writes(w.kafka) && w.reads(w.billing) && stops(old) && w.writes(w.kafka) && w.reads(w.billing)
}

// Whatever the user leaves out, the walk is refused, or loses nothing, or "muster status" fails and names the cause.
func TestFromZooKeeperWithAnOmission(t *testing.T) {
	soakOnly(t, "walks the guide once for each flag, grant and command")
	t.Parallel()
	need(t, "kcat")
	manual := readText(t, "../docs/migrate.md") + readText(t, "../docs/secure.md")
	omissions := []omission{{}}
	for _, command := range []string{hurriedServer, hurriedUser, hurriedRead, hurriedWrite, hurriedTake, hurriedMigrate} {
		if !strings.Contains(manual, command) {
			t.Fatalf("the manual does not have %q", command)
		}
		if command != hurriedServer {
			omissions = append(omissions, omission{command: command})
		}
		for word := range strings.FieldsSeq(command) {
			if strings.HasPrefix(word, "--") && word != "--listen" {
				omissions = append(omissions, omission{command, word})
			}
		}
	}
	k := startKafka39(newSandbox(t), guideRetention(t))
	for i, left := range omissions {
		t.Run("without "+left.String(), func(t *testing.T) {
			if finished := newHurriedWalk(t, k, fmt.Sprint("-", i), left).walk(); finished && causes[left] != "" {
				t.Errorf("the walk has reached its end, although it was to be stopped with %q", causes[left])
			}
		})
	}
}
