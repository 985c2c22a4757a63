package conformance

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

const (
	servicePartitions = 6
	serviceDriver     = "github.com/jackc/pgx/v5@v5.7.5"
)

// The batch service of docs/records.md, as it is printed, applies each record once.
func TestBatchService(t *testing.T) {
	soakOnly(t, "it builds a program, and starts PostgreSQL and Kafka")
	program := buildService(t)
	t.Run("own logs", func(t *testing.T) {
		c := newCluster(newSandbox(t))
		c.startDaemon()
		c.tool("topics", "create", "orders", "--partitions", strconv.Itoa(servicePartitions))
		runService(c, program, c.kafka)
	})
	t.Run("in front of Kafka", func(t *testing.T) {
		k := startKafka(newSandbox(t), kafkaSetup{})
		k.createTopic("orders", servicePartitions)
		runService(k.startOneInFront(), program, k.direct)
	})
}

// serviceBlock returns the first block in that language of the guide's section on the service.
func serviceBlock(t testing.TB, language string) string {
	page := must(t, func() ([]byte, error) { return os.ReadFile("../docs/records.md") })
	block := regexp.MustCompile("(?s)# Write batches to a database.*?```" + language + "\n(.*?)```").FindSubmatch(page)
	if block == nil {
		t.Fatalf("the guide has no %s for the service", language)
	}
	return string(block[1])
}

// buildService builds the program in a new module, as a user does.
func buildService(t *testing.T) string {
	dir := t.TempDir()
	// The test follows the assignments in the log, which has only warnings without a Logger.
	source := strings.NewReplacer(`"log"`, `"log"; "log/slog"`, "consumer.Config{", "consumer.Config{Logger: slog.Default(), ").Replace(serviceBlock(t, "go"))
	if err := os.WriteFile(filepath.Join(dir, "main.go"), []byte(source), 0o600); err != nil {
		t.Fatal(err)
	}
	product := must(t, func() (string, error) { return filepath.Abs("..") })
	for _, args := range [][]string{
		{"mod", "init", "service"},
		{"mod", "edit", "-replace", "github.com/muster-io/muster=" + product, "-require", serviceDriver},
		{"mod", "tidy"},
		{"build", "-race"},
	} {
		cmd := exec.CommandContext(t.Context(), "go", append([]string{"-C", dir}, args...)...)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", cmd, err, out)
		}
	}
	return filepath.Join(dir, "service")
}

// postgres is a server of Debian's package, with its own data and port.
type postgres struct {
	*process
	bin, url string
}

func startPostgres(b *sandbox) *postgres {
	found, _ := filepath.Glob("/usr/lib/postgresql/*/bin/initdb")
	if len(found) == 0 {
		missing(b.t, "PostgreSQL is not installed: apt-get install postgresql")
	}
	port, data := freePorts(b, 1)[0], b.path("postgres")
	db := &postgres{bin: filepath.Dir(found[0]), url: "postgres://test@127.0.0.1:" + port + "/postgres?sslmode=disable"}
	var as []string
	if os.Geteuid() == 0 { // the server refuses to run as root
		as = []string{"setpriv", "--reuid=nobody", "--regid=nogroup", "--clear-groups"}
		b.start("tool", nil, nil, "chmod", "o+x", b.dir).exits(0, patience)
		b.start("tool", nil, nil, "install", "-d", "-o", "nobody", data).exits(0, patience)
	}
	b.start("tool", nil, nil, append(as, found[0], "-D", data, "-U", "test", "--auth=trust", "--no-sync", "--no-locale")...).exits(0, patience)
	db.process = b.start("postgres", nil, nil, append(as, db.bin+"/postgres", "-D", data, "-h", "127.0.0.1", "-p", port, "-k", "", "-F")...)
	b.t.Cleanup(func() { // a kill would leave its shared memory behind
		db.signal(syscall.SIGQUIT)
		db.exits(0, patience)
	})
	until(b.t, patience, "PostgreSQL is ready", func() bool { return db.timesLogged("ready to accept connections") > 0 })
	return db
}

func (db *postgres) query(sql string) string {
	db.t.Helper()
	ctx, cancel := context.WithTimeout(db.t.Context(), patience)
	defer cancel()
	out, err := exec.CommandContext(ctx, db.bin+"/psql", "-XAtq", "-c", sql, db.url).CombinedOutput()
	if err != nil {
		db.t.Fatalf("%s: %v\n%s", sql, err, out)
	}
	return strings.TrimSpace(string(out))
}

// await waits until a query of one boolean is true.
func (db *postgres) await(format string, args ...any) {
	db.t.Helper()
	sql := fmt.Sprintf(format, args...)
	until(db.t, patience, sql, func() bool { return db.query(sql) == "t" })
}

// delayedWrites lets the test hold back one copy's writes on their way to the guide's function.
const delayedWrites = `
CREATE TABLE delayed (name text);
ALTER FUNCTION apply RENAME TO apply_now;
CREATE FUNCTION apply(p int, t bigint, offsets bigint[], bodies bytea[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  WHILE current_setting('application_name') IN (SELECT name FROM delayed) LOOP PERFORM pg_sleep(0.05); END LOOP;
  PERFORM apply_now(p, t, offsets, bodies);
END $$;`

// serviceRun is three copies of the service under steady traffic.
type serviceRun struct {
	*cluster
	db       *postgres
	program  string
	copies   [3]*process
	started  []*process
	produced atomic.Int64 // in each partition
}

func runService(c *cluster, program, brokers string) {
	r := &serviceRun{cluster: c, db: startPostgres(c.sandbox), program: program}
	r.db.query(serviceBlock(c.t, "sql") + delayedWrites)
	stopTraffic := r.produce(brokers)
	for i := range r.copies {
		r.startCopy(i)
	}
	r.inEachPhase(r.roll)
	if n := r.repeats(); n > 0 {
		c.t.Errorf("%d records were delivered twice without a kill or a freeze", n)
	}
	r.migrate("rollback")
	r.migrate("rollback")
	if n := r.repeats(); n > 0 {
		c.t.Errorf("%d records were delivered twice by the end of the rollback", n)
	}
	victim := 0
	r.inEachPhase(func() {
		r.copies[victim].Kill()
		r.awaitProgress()
		r.startCopy(victim)
		victim = (victim + 1) % len(r.copies)
		r.freezeInAWrite(victim)
	})
	stopTraffic()
	each := r.produced.Load()
	r.awaitApplied(each)
	for i := range r.copies {
		r.stopCopy(i)
	}
	total := each * servicePartitions
	got := r.db.query("SELECT count(*), count(DISTINCT body) FILTER (WHERE encode(body, 'escape') = part || '@' || pos) FROM orders")
	if want := fmt.Sprint(total, "|", total); got != want {
		c.t.Errorf("rows and different correct rows: %s, want %s", got, want)
	}
	for _, p := range r.describe("shop").Partitions {
		if p.Offset == nil || *p.Offset != each {
			c.t.Errorf("partition %d is not committed at its end, %d", p.Partition, each)
		}
	}
	if r.repeats() == 0 {
		c.t.Error("the faults repeated no record, so they prove nothing")
	}
	c.t.Logf("%d records, %d processes; the faults repeated %d deliveries, and %d writes were refused", total, len(r.started), r.repeats(), r.refusals())
}

// produce writes records whose values are their partitions and offsets.
func (r *serviceRun) produce(brokers string) (stop func()) {
	const step = 20
	client := (&outside{r.sandbox, brokers}).connect(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	return r.repeat(func(context.Context) {
		var records []*kgo.Record
		for p := range int32(servicePartitions) {
			for i := range int64(step) {
				records = append(records, &kgo.Record{Topic: "orders", Partition: p, Value: fmt.Append(nil, p, "@", r.produced.Load()+i)})
			}
		}
		if err := client.ProduceSync(r.t.Context(), records...).FirstErr(); err != nil {
			r.t.Errorf("produce: %v", err)
		}
		r.produced.Add(step)
	})
}

// inEachPhase calls f before, during and after a migration.
func (r *serviceRun) inEachPhase(f func()) {
	f()
	r.migrate()
	f()
	r.migrate("advance")
	f()
}

func (r *serviceRun) migrate(step ...string) {
	out := r.tool(append(append([]string{"offsets", "migrate"}, step...), "shop")...)
	r.t.Logf("%s", regexp.MustCompile(`phase .*`).Find(out))
	r.awaitProgress()
}

func (r *serviceRun) startCopy(i int) {
	p := r.start("service", nil, nil, "env", "ETCD="+r.etcd, fmt.Sprint("DATABASE=", r.db.url, "&application_name=copy", i), r.program)
	r.copies[i], r.started = p, append(r.started, p)
	r.awaitShare(p, 0)
}

// awaitShare waits until a copy has had more than so many partitions, and the group has settled.
func (r *serviceRun) awaitShare(p *process, before int) {
	until(r.t, patience, p.Name+" has a partition", func() bool { return p.timesLogged("partition assigned") > before })
	r.tool("groups", "verify", "shop", "--wait", "60s")
	r.awaitProgress()
}

func (r *serviceRun) stopCopy(i int) {
	r.copies[i].stopInOrder()
}

func (r *serviceRun) roll() {
	for i := range r.copies {
		r.stopCopy(i)
		r.startCopy(i)
	}
}

// freezeInAWrite stops a copy whose write arrives only after its successor's.
func (r *serviceRun) freezeInAWrite(i int) {
	p, refused := r.copies[i], r.refusals()
	r.db.query(fmt.Sprintf("INSERT INTO delayed VALUES ('copy%d')", i))
	r.db.await("SELECT count(*) > 0 FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
	p.freeze()
	assigned := p.timesLogged("partition assigned")
	r.awaitProgress()
	r.db.query("DELETE FROM delayed")
	until(r.t, patience, "the late write is refused", func() bool { return r.refusals() > refused })
	p.thaw()
	r.awaitShare(p, assigned)
}

func (r *serviceRun) refusals() int { return r.db.timesLogged("is outdated") }

// awaitProgress waits until each partition has applied records that are not produced yet.
func (r *serviceRun) awaitProgress() { r.awaitApplied(r.produced.Load() + 100) }

func (r *serviceRun) awaitApplied(records int64) {
	r.db.await("SELECT count(*) = %d FROM progress WHERE applied + 1 >= %d", servicePartitions, records)
}

// repeats counts the deliveries beyond the first of each record, by the logs of all copies.
func (r *serviceRun) repeats() (n int) {
	line := regexp.MustCompile(`partition (\d+): (\d+) records from offset (\d+)\n`)
	seen := map[string]bool{}
	for _, p := range r.started {
		log := must(r.t, func() ([]byte, error) { return os.ReadFile(p.stderr) })
		for _, m := range line.FindAllStringSubmatch(string(log), -1) {
			count, _ := strconv.Atoi(m[2])
			first, _ := strconv.Atoi(m[3])
			n += count
			for i := range count {
				seen[fmt.Sprint(m[1], "@", first+i)] = true
			}
		}
	}
	return n - len(seen)
}
