package conformance

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

var saslMechanisms = []string{"SCRAM-SHA-256", "PLAIN", "SCRAM-SHA-512"}

// guarded is a daemon with --acls enforce, a SASL_SSL listener and an MTLS listener.
type guarded struct {
	*cluster
	ca         *issuer
	mtls, http string      // host:port
	super      login       // of a super user
	admin      *kgo.Client // with that login
}

func startGuarded(c *cluster, flags ...string) *guarded {
	c.t.Helper()
	ports := freePorts(c.sandbox, 3)
	g := &guarded{cluster: c, ca: newIssuer(c.sandbox), mtls: "127.0.0.1:" + ports[0], http: "127.0.0.1:" + ports[2]}
	g.super = login{Address: "127.0.0.1:" + ports[1], Authority: g.ca.file, Mechanism: "SCRAM-SHA-256", User: "root", Password: "root-secret"}
	server, _ := g.ca.issue(subjectOf("CN", "daemon"))
	c.startDaemon(append([]string{"--acls", "enforce", "--listener", "passwords=SASL_SSL://" + g.super.Address, "--listener", "certificates=MTLS://" + g.mtls,
		"--tls-cert", server, "--tls-key", server, "--tls-cacert", g.ca.file,
		"--http", g.http, "--offsets-topic-num-partitions", "1", "--group-initial-rebalance-delay-ms", "0"}, flags...)...)
	g.admin = g.connect(g.createUser(g.super.User, g.super.Password, "--super"), kgo.ProducerBatchCompression(kgo.NoCompression()))
	return g
}

func (g *guarded) connect(l login, options ...kgo.Opt) *kgo.Client {
	g.t.Helper()
	client := must(g.t, func() (*kgo.Client, error) { return l.franzClient(options...) })
	g.t.Cleanup(client.Close)
	return client
}

// counted returns the sum of the daemon's counters that match a pattern.
func (g *guarded) counted(series string) (sum int) {
	g.t.Helper()
	resp := must(g.t, func() (*http.Response, error) { return http.Get("http://" + g.http + "/metrics") })
	defer resp.Body.Close()
	metrics := must(g.t, func() ([]byte, error) { return io.ReadAll(resp.Body) })
	for _, m := range regexp.MustCompile(series+`.* (\d+)\n`).FindAllSubmatch(metrics, -1) {
		sum += numberOrMinusOne(string(m[1]))
	}
	return sum
}

// createUser returns when the user can log in. The daemon then has all earlier ACLs too.
func (g *guarded) createUser(name, password string, flags ...string) login {
	g.t.Helper()
	g.feed([]byte(password+"\n"), append([]string{g.muster, "users", "create", name, "--password-file", "-", "--etcd-endpoints", g.etcd}, flags...)...)
	l := g.super
	l.User, l.Password = name, password
	client := g.connect(l)
	until(g.t, patience, name+" can log in", func() bool { return client.Ping(g.t.Context()) == nil })
	return l
}

// allowCopying grants no more than a copier needs.
func (g *guarded) allowCopying(user string) {
	g.t.Helper()
	g.tool("acls", "create", "--user", user, "--operation", "read", "--prefix", "--topic", "source", "--group", "copy-")
	g.tool("acls", "create", "--user", user, "--operation", "write", "--prefix", "--topic", "copy-")
}

// createCopyingUser has a name that SCRAM must escape, and a password beyond ASCII.
func (g *guarded) createCopyingUser() login {
	g.t.Helper()
	g.allowCopying("shop,zone=1")
	return g.createUser("shop,zone=1", "sésame, ouvre=toi")
}

func (g *guarded) createTopic(name string) {
	g.t.Helper()
	if _, err := kadm.NewClient(g.admin).CreateTopic(g.t.Context(), 1, 1, nil, name); err != nil {
		g.t.Fatalf("create topic %s: %v", name, err)
	}
}

// supply writes the numbers from first up to end to the topic source.
func (g *guarded) supply(first, end int) {
	g.t.Helper()
	var records []*kgo.Record
	for n := first; n < end; n++ {
		records = append(records, &kgo.Record{Topic: "source", Value: []byte(suppliedValue(n))})
	}
	if err := g.admin.ProduceSync(g.t.Context(), records...).FirstErr(); err != nil {
		g.t.Fatal(err)
	}
}

// suppliedValue is at times longer than a record of TLS, and than a frame before the login.
func suppliedValue(n int) string {
	if n%10 == 0 {
		return fmt.Sprintf("%-40000d.", n)
	}
	return strconv.Itoa(n)
}

func (g *guarded) logEnd(topic string) int {
	g.t.Helper()
	ends := must(g.t, func() (kadm.ListedOffsets, error) {
		return kadm.NewClient(g.admin).ListEndOffsets(g.t.Context(), topic)
	})
	if err := ends.Error(); err != nil {
		g.t.Fatal(err)
	}
	return int(ends[topic][0].Offset)
}

// values reads a topic of one partition.
func (g *guarded) values(topic string) (values []string) {
	g.t.Helper()
	client := g.connect(g.super, kgo.ConsumeTopics(topic))
	defer client.Close()
	ctx, cancel := context.WithTimeout(g.t.Context(), patience)
	defer cancel()
	for end := g.logEnd(topic); len(values) < end; {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			g.t.Fatalf("read %s: %v", topic, err)
		}
		fetches.EachRecord(func(r *kgo.Record) { values = append(values, string(r.Value)) })
	}
	return values
}

// newJob returns a job with a group and a target of its own.
func (g *guarded) newJob(name string, l login, count int) copyJob {
	g.t.Helper()
	g.createTopic("copy-" + name)
	return copyJob{login: l, Group: "copy-" + name, From: "source", To: "copy-" + name, Count: count}
}

// copying is a copier at work.
type copying struct {
	*process
	copyJob
}

func (g *guarded) startCopier(c copier, j copyJob) copying {
	g.t.Helper()
	// Java decodes its arguments by the locale.
	argv := append([]string{"env", "LC_ALL=C.UTF-8"}, c.command(&outside{sandbox: g.sandbox}, j)...)
	return copying{g.start(c.name, nil, nil, argv...), j}
}

// checkCopy requires that the copier stores each record once and in order, and commits all.
func (g *guarded) checkCopy(c copying) {
	g.t.Helper()
	c.exits(0, javaPatience)
	until(g.t, patience, c.To+" has all records", func() bool { return g.logEnd(c.To) >= c.Count })
	for n, value := range g.values(c.To) {
		if value != suppliedValue(n) {
			g.t.Fatalf("%s has %.20q at offset %d", c.To, value, n)
		}
	}
	offsets := must(g.t, func() (kadm.OffsetResponses, error) {
		return kadm.NewClient(g.admin).FetchOffsets(g.t.Context(), c.Group)
	})
	if at := offsets[c.From][0].At; int(at) != c.Count {
		g.t.Errorf("%s has committed offset %d, want %d", c.Group, at, c.Count)
	}
}

// checkRefusal requires that the copier reports an error, and stores nothing.
func (g *guarded) checkRefusal(c copying, says string) {
	g.t.Helper()
	until(g.t, patience, fmt.Sprintf("%s says %q", c.Name, says), func() bool { return !c.Running() || len(c.linesWith(says)) > 0 })
	c.Kill() // some clients go on trying
	if len(c.linesWith(says)) == 0 {
		g.t.Errorf("%s does not say %q: %s", c.Name, says, tail(c.stderr))
	}
	if end := g.logEnd(c.To); end > 0 {
		g.t.Errorf("%s has stored %d records", c.Name, end)
	}
}

// inTurn returns all cases in the full run, and one of them in the short run.
func inTurn[T any](turn int, cases []T) []T {
	return shortOrFull(cases[turn%len(cases):][:1], cases)
}

// Each client reads in a group and writes over TLS with a password, and names a wrong password and
// a missing right.
func TestLoginWithPassword(t *testing.T) {
	t.Parallel()
	const count = 30
	g := startGuarded(newCluster(newSandbox(t)))
	g.tool("acls", "create", "--user", "*", "--operation", "describe", "--topic", "visible")
	user := g.createCopyingUser()
	for _, topic := range []string{"source", "visible", "hidden"} {
		g.createTopic(topic)
	}
	g.supply(0, count)
	for i, c := range copiers {
		if !c.short && !soaking() {
			continue
		}
		// Only a few run at a time. Ten JVMs that start together can miss the daemon's limit for a login.
		for _, user.Mechanism = range inTurn(i, saslMechanisms) {
			allowed := g.startCopier(c, g.newJob(c.name+"-"+user.Mechanism, user, count))
			j := g.newJob(c.name+"-wrong-"+user.Mechanism, user, count)
			j.Password = "wrong-secret"
			g.checkRefusal(g.startCopier(c, j), c.says.password)
			g.checkCopy(allowed)
		}
		refused := map[copying]string{}
		for n, lack := range inTurn(i, []func(*copyJob) string{
			func(j *copyJob) string { j.To = "visible"; return c.says.topic },
			func(j *copyJob) string { j.Group = "foreign"; return c.says.group },
			func(j *copyJob) string { j.From = "visible"; return c.says.topic },
			func(j *copyJob) string { j.From = "hidden"; return c.says.topic },
		}) {
			j := g.newJob(fmt.Sprint(c.name, "-", n), user, count)
			says := lack(&j)
			refused[g.startCopier(c, j)] = says
		}
		for run, says := range refused {
			g.checkRefusal(run, says)
		}
	}
	g.terminate()
	if lines := g.daemon.linesWith("-secret|" + user.Password); len(lines) > 0 {
		t.Errorf("the daemon has logged a password: %s", lines[0])
	}
}

func TestClientsPageOnLogins(t *testing.T) {
	page := readText(t, "../docs/testdata/clients.txt")
	for _, c := range copiers {
		client := strings.TrimSuffix(strings.TrimSuffix(c.name, "-consumer"), "-v0")
		cells := fmt.Sprintf("| %s | `%s` | `%s` |", map[bool]string{true: "yes", false: "no"}[c.renews], c.says.password, c.says.topic)
		if !slices.ContainsFunc(strings.Split(page, "\n"), func(row string) bool { return strings.HasPrefix(row, "| "+client) && strings.HasSuffix(row, cells) }) {
			t.Errorf("docs/testdata/clients.txt has no row of %s that ends with %q", client, cells)
		}
	}
}
