package broker

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/monitor"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/checkup"
	"github.com/muster-io/muster/registry"
)

// Check is one condition of a probe, with its result.
type Check = monitor.Check

// phase tracks the daemon's life cycle. Probes consult it first, because some parts do
// not exist until the daemon serves.
type phase struct {
	mu    sync.Mutex
	name  string // of the step under way, stepServing or stepStopping
	since time.Time
	waits string // for what the step under way waits, if it has said that
	steps []startStep
}

// startStep is a completed step of the start.
type startStep struct {
	name string
	took time.Duration
}

// Steps of a start, in order, and what follows them.
const (
	stepDataDir   = "data_dir"
	stepListen    = "listen"
	stepKafka     = "kafka"    // reach the cluster; only with --kafka
	stepEtcd      = "etcd"     // start the embedded server
	stepConnect   = "connect"  // connect to etcd and check its version
	stepIdentify  = "identify" // the cluster's id
	stepRegister  = "register"
	stepTopics    = "topics" // read the registry, open the logs
	stepServe     = "serve"
	stepZooKeeper = "zookeeper" // load the tree; only with --zookeeper-listen
	stepPeers     = "peers"     // wait until the other members of etcd reach this one; only if some do not

	stepServing  = "serving"
	stepStopping = "stopping"
)

// enter ends the step under way and begins the next.
func (p *phase) enter(name string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	if p.name != "" && p.name != stepServing && p.name != stepStopping {
		p.steps = append(p.steps, startStep{p.name, now.Sub(p.since)})
	}
	p.name, p.since, p.waits = name, now, ""
}

// explain says for what the step under way waits.
func (p *phase) explain(waits string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waits = waits
}

// explanation returns the last text of explain in the step under way.
func (p *phase) explanation() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.waits
}

// starting reports whether the daemon has not served yet.
func (p *phase) starting() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.name != stepServing && p.name != stepStopping
}

// check passes while the daemon serves.
func (p *phase) check() Check {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := Check{Name: "phase", OK: p.name == stepServing, Reason: p.name}
	if !c.OK && p.name != stepStopping {
		c.Reason = fmt.Sprintf("starting: %s, for %.1f s", p.name, time.Since(p.since).Seconds())
	}
	if p.waits != "" {
		c.Reason += ": " + p.waits
	}
	return c
}

// completed returns the steps of the start that are done.
func (p *phase) completed() []startStep {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.steps
}

// logReady reports how long each step of the start took.
func (d *Daemon) logReady() {
	var total time.Duration
	args := []any{"took", &total}
	for _, s := range d.phase.completed() {
		total += s.took
		d.metrics.StartStep(s.name, s.took)
		args = append(args, s.name, s.took.Round(time.Microsecond))
	}
	args[1] = total.Round(time.Microsecond)
	d.log.Info("ready", args...)
}

// stuckAfter is longer than any single wait of a loop: a registry call, or the
// recovery of a log.
const stuckAfter = time.Minute

// Healthy reports whether the daemon's loops make progress and nothing has failed
// permanently. It ignores the registry, because a restart would not bring that back.
func (d *Daemon) Healthy() (bool, []Check) {
	p := d.phase.check()
	checks := []Check{{Name: p.Name, OK: true, Reason: p.Reason}}
	if p.OK {
		for _, loop := range []struct {
			name  string
			pulse *monitor.Pulse
		}{{"membership", &d.registration.Pulse}, {"topics", &d.topicsPulse}} {
			silent := loop.pulse.Age()
			checks = append(checks, Check{Name: "loop " + loop.name, OK: silent < stuckAfter,
				Reason: fmt.Sprintf("last ran %.1f s ago", silent.Seconds())})
		}
	}
	c := Check{Name: "failure", OK: true, Reason: "none"}
	if err := d.failure.Load(); err != nil {
		c.OK, c.Reason = false, (*err).Error()
	}
	checks = append(checks, c)
	return monitor.Summary(checks) == "", checks
}

// Ready reports whether clients should use this daemon: it has a session, is registered,
// has heard from the registry recently, and accepts connections. The checks of its etcd
// member, etcd's alarms, the offsets topic and the disk are listed only if they have something
// to report.
func (d *Daemon) Ready() (bool, []Check) {
	checks := []Check{d.phase.check()}
	if checks[0].OK {
		checks = append(checks, d.checkSession(), d.checkRegistration(), d.checkView(), d.checkListener())
		if d.zk.server != nil {
			checks = append(checks, d.checkZooKeeper())
		}
		if d.kafka != nil {
			checks = append(checks, d.checkKafka())
		}
		if d.server.Behind() {
			checks = append(checks, Check{Name: "member", Reason: "this daemon's etcd member is behind the cluster, and has yet to catch up"})
		}
		if err := d.deathwatch.SocketError(); err != nil {
			checks = append(checks, Check{Name: "socket", Reason: err.Error()})
		}
		if err := d.offsetsError(); err != nil {
			checks = append(checks, Check{Name: "offsets", Reason: err.Error()})
		}
	}
	if err := d.alarms.Err(); err != nil {
		checks = append(checks, Check{Name: "etcd", Reason: err.Error()})
	}
	if c := d.checkDisk(); c.Reason != "" {
		checks = append(checks, c)
	}
	return monitor.Summary(checks) == "", checks
}

// checkDisk gives no reason while the disk works and has room.
func (d *Daemon) checkDisk() Check {
	c := Check{Name: "disk", OK: true}
	if stalled := d.disk.Stalled(); stalled >= diskHangsAfter {
		c.OK, c.Reason = false, fmt.Sprintf("writes have been waiting for %.0f s", stalled.Seconds())
	} else if d.disk.Full() {
		// The disks of a cluster tend to fill together, and clients must still reach it to
		// read and to delete.
		c.Reason = "full: records are refused; reads and deletions work"
	}
	return c
}

// selfCheck tells the observers what is wrong with this daemon.
type selfCheck struct{ *Daemon }

func (d selfCheck) Report() checkup.Report {
	r := checkup.Report{NoLeader: d.alarms.NoLeader(), Conflicts: d.cfg.conflicts(), Backup: d.backups.Failure()}
	d.reportCertificates(&r)
	if d.server != nil {
		r.SilentVoters = strings.Join(d.server.SilentVoters(), " ")
		r.Voters = d.server.Voters()
		r.Overlooked = d.server.Overlooked(d.cfg.etcdServer(d.dir))
	}
	if err := d.alarms.Err(); err != nil {
		r.Alarm = err.Error()
	}
	var failing []string
	if d.kafka != nil {
		if c := d.checkKafka(); !c.OK {
			r.Kafka = c.Reason
		} else {
			r.Delays = d.kafkaDelays()
			failing = d.kafka.Failures()
		}
	}
	for _, f := range d.failures.Lasting(time.Now()) {
		failing = append(failing, f.String())
	}
	r.Failing = firstCauses(failing)
	r.Shortage = d.coordinator.Shortage()
	r.Dropped = firstCauses(d.drops.Texts(time.Now()))
	r.Replaced = d.logs.Replaced(time.Now())
	r.Foreign = d.logs.Foreign()
	if c := d.checkDisk(); c.Reason == "" {
		r.Logs = d.logs.Failures()
	} else if c.OK {
		r.Disk = "its disk is " + c.Reason
	} else {
		r.Disk = "its disk hangs: " + c.Reason
	}
	return r
}

// kafkaDelays names the first few causes for which clients wait although Kafka answers.
func (d *Daemon) kafkaDelays() string {
	var causes []string
	if err := d.holds.Full(); err != nil {
		causes = append(causes, err.Error())
	}
	for _, delay := range d.kafka.Delays() {
		causes = append(causes, delay.String())
	}
	return firstCauses(causes)
}

func firstCauses(causes []string) string {
	shown := min(len(causes), 3)
	for i := range shown {
		causes[i] = safetext.Abridge(causes[i], 1000)
	}
	return safetext.More(strings.Join(causes[:shown], "; "), len(causes)-shown)
}

// diskHangsAfter is twice the default timeout of a commit.
const diskHangsAfter = 10 * time.Second

// offsetsError returns why some groups cannot commit to this daemon, or nil.
func (d *Daemon) offsetsError() error {
	if err := d.leaders.Trouble(); err != nil {
		return fmt.Errorf("groups cannot commit to etcd: %w", err)
	}
	topic, _ := d.state.Snapshot().Topics.Get(d.host.Topic())
	for _, p := range topic.Partitions {
		e := d.logs.Get(registry.TopicPartition{Topic: topic.Name, Number: p.Number})
		if e == nil {
			continue
		}
		if err := e.Failure(); err != nil {
			return fmt.Errorf("groups cannot commit to %s: %w", safetext.Partition(topic.Name, p.Number), err)
		}
	}
	return nil
}

func (d *Daemon) checkSession() Check {
	left, ttl := d.registration.Remaining()
	c := Check{Name: "session", OK: left > 0, Reason: fmt.Sprintf("%.1f s of %.0f s left", left.Seconds(), ttl.Seconds())}
	if !c.OK {
		c.Reason = "lost; the daemon registers again as soon as the registry answers"
	}
	return c
}

// checkRegistration uses the record that the registry shows, not the one written.
func (d *Daemon) checkRegistration() Check {
	ours, shown := d.registration.Lease(), d.state.BrokerLease()
	c := Check{Name: "registration", OK: shown != 0 && shown == ours, Reason: "stands"}
	switch {
	case c.OK:
	case shown == 0:
		c.Reason = "the registry shows no record of this broker"
	default:
		c.Reason = fmt.Sprintf("the record of this broker is under lease %s, not %s",
			registry.LeaseText(shown), registry.LeaseText(ours))
	}
	return c
}

func (d *Daemon) checkView() Check {
	lag, revision := d.view.Heard(), d.view.Revision()
	limit := d.cfg.SessionTimeout / 2
	c := Check{Name: "view", OK: lag <= limit, Reason: fmt.Sprintf("revision %d, confirmed %.1f s ago", revision, lag.Seconds())}
	if !c.OK {
		c.Reason = fmt.Sprintf("no answer from the registry for %.1f s, limit %.1f s", lag.Seconds(), limit.Seconds())
	}
	return c
}

func (d *Daemon) checkListener() Check {
	c := Check{Name: "listener", OK: d.serving.Load(), Reason: "serving at " + d.Address()}
	if !c.OK {
		c.Reason = "takes no connections"
	}
	return c
}
