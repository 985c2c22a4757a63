package groups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/kafka/checkup"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/registry"
)

const (
	subjectZooKeeper = "the old ZooKeeper"
	subjectEtcd      = "etcd"
	subjectKafka     = "Kafka"
	subjectObserver  = "the observing daemon"
)

func subjectOf(broker int32) string { return fmt.Sprint("daemon ", broker) }

// health knows the state of the daemons. It is a state machine: the registry's map and the
// daemons' answers go in.
type health struct {
	daemons *daemons.Map // nil until it has been read
	answers map[int32]checked
	since   map[troubleKey]time.Time
	// zooKeeper says why no group of a cut-over can change sides, or is empty.
	zooKeeper string
	// dropped has the stored records of the clients with drops.
	dropped []cutover.Client
}

// checked is the answer of one registration to a checkup.
type checked struct {
	checkup.Report
	err        error
	registered string // the timestamp of the broker record
}

type troubleKey struct {
	kind    TroubleKind
	subject string
}

// clusterStatus is the part of a Status that does not depend on the groups.
type clusterStatus struct {
	daemons  []Daemon
	troubles []Report
	quorum   *Quorum // nil if it is unknown
	checkups []Checkup
}

// DaemonUnasked is the state in a Checkup before a registered daemon's first answer.
const DaemonUnasked = "unasked"

// A Checkup is the state of a daemon at the latest question. Unlike a Daemon, it waits for no delay. It does not need etcd.
type Checkup struct {
	Broker     int32
	State      string // DaemonUp, DaemonSilent, DaemonDown or DaemonUnasked
	Why        string // it is silent
	NoKafka    string // why it does not reach Kafka
	Address    string // empty if it is unknown
	Registered time.Time
}

// Checkups returns one for each daemon that the cluster should have, by id. The caller must not change them.
func (o *Observation) Checkups() []Checkup { return o.cluster.checkups }

// ClusterTroubles returns the troubles of the Status that are no group's, without the groups that they affect.
func (o *Observation) ClusterTroubles() []Report { return o.cluster.troubles }

func (h *health) checkup(id int32) Checkup {
	c := Checkup{Broker: id, State: DaemonUp}
	if rec, registered := h.daemons.Registered[id]; registered {
		c.Address, c.Registered = rec.Address(), *cmp.Or(millis.Parse(rec.Timestamp), &time.Time{})
	}
	switch a, known := h.answer(id); {
	case h.daemons.Expected[id].Down:
		c.State = DaemonDown
	case !known:
		c.State = DaemonUnasked
	case a.err != nil:
		c.State, c.Why = DaemonSilent, a.err.Error()
	default:
		c.NoKafka = a.Kafka
	}
	return c
}

// answer returns the latest answer of a daemon, unless it has registered again since.
func (h *health) answer(id int32) (_ checked, known bool) {
	rec, registered := h.daemons.Registered[id]
	if a, asked := h.answers[id]; asked && registered && a.registered == rec.Timestamp {
		return a, true
	}
	return checked{}, false
}

// outage is what groups may be waiting for, whether or not it has lasted long enough to be a Trouble.
type outage struct {
	away    []int32 // daemons that are down or silent, sorted
	failing []int32 // daemons with failed logs, sorted
	kafka   bool
}

func (h *health) outage() (o outage) {
	if h.daemons == nil {
		return o
	}
	for _, id := range slices.Sorted(maps.Keys(h.daemons.Expected)) {
		a, _ := h.answer(id)
		if h.daemons.Expected[id].Down || a.err != nil {
			o.away = append(o.away, id)
		} else if a.Logs != "" {
			o.failing = append(o.failing, id)
		}
	}
	o.kafka = h.kafkaTrouble() != ""
	return o
}

// kafkaTrouble says why no daemon that answers reaches Kafka, or returns "".
func (h *health) kafkaTrouble() (why string) {
	for _, id := range slices.Sorted(maps.Keys(h.answers)) {
		if a, known := h.answer(id); known && a.err == nil {
			if a.Kafka == "" {
				return ""
			}
			why = cmp.Or(why, a.Kafka)
		}
	}
	return why
}

// holdsUp returns the subjects of the troubles that a group waits for.
func (o outage) holdsUp(d *Description, coordinator int32) (subjects []string) {
	if d.State == StateWaiting && d.Cutover.group.Outage != "" {
		return []string{subjectZooKeeper}
	}
	kafka := o.kafka || d.kafkaTrouble != ""
	if len(o.away)+len(o.failing) == 0 && !kafka {
		return nil
	}
	found := map[string]bool{}
	uncoordinated := d.coordinatorError() != nil || d.Kind == KindMixed && d.TopicError != nil
	for i := range d.Partitions {
		r := &d.Partitions[i]
		uncoordinated = uncoordinated || r.OffsetUnknown
		switch {
		case r.Unsubscribed || r.NoLog:
		case r.inKafka && r.endUnknown && kafka:
			found[subjectKafka] = true
		case r.inKafka:
		case slices.Contains(o.away, r.Broker), r.endUnknown && slices.Contains(o.failing, r.Broker):
			found[subjectOf(r.Broker)] = true
		}
	}
	if uncoordinated && (slices.Contains(o.away, coordinator) || slices.Contains(o.failing, coordinator)) {
		found[subjectOf(coordinator)] = true
	}
	return slices.Sorted(maps.Keys(found))
}

// A suspicion becomes a Trouble when it has lasted for the delay of its kind, or at once if it is certain.
type suspicion struct {
	Report
	certain bool
}

// status returns the state of the cluster. o says whether the registry answers.
func (h *health) status(now time.Time, o *Observation) (s clusterStatus) {
	if h.daemons == nil {
		return s
	}
	since := map[troubleKey]time.Time{}
	for _, sus := range append(h.suspicions(o), h.droppedRecords(now)...) {
		key := troubleKey{sus.Kind, sus.Subject}
		// A daemon that is killed falls silent first.
		since[key] = cmp.Or(h.since[key], sus.Since, now)
		if silent := h.since[troubleKey{TroubleDaemonSilent, sus.Subject}]; sus.Kind == TroubleDaemonDown && !silent.IsZero() {
			since[key] = silent
		}
		sus.Since = since[key]
		if sus.certain || now.Sub(sus.Since) >= sus.Kind.row().Delay {
			s.troubles = append(s.troubles, sus.Report)
		}
	}
	h.since = since
	order := ClusterTroubleKinds()
	slices.SortStableFunc(s.troubles, func(a, b Report) int { return slices.Index(order, a.Kind) - slices.Index(order, b.Kind) })
	noQuorum := len(s.troubles) > 0 && s.troubles[0].Kind == TroubleNoQuorum
	for _, id := range slices.Sorted(maps.Keys(h.daemons.Expected)) {
		d := Daemon{id, DaemonUp, h.daemons.Expected[id].Partitions}
		silent, isSilent := since[troubleKey{TroubleDaemonSilent, subjectOf(id)}]
		if h.daemons.Expected[id].Down {
			d.State = DaemonDown
		} else if isSilent && (noQuorum || now.Sub(silent) >= TroubleDaemonSilent.row().Delay) {
			d.State = DaemonSilent
		}
		s.daemons, s.checkups = append(s.daemons, d), append(s.checkups, h.checkup(id))
	}
	if noQuorum { // it names the daemons that are away
		s.troubles = slices.DeleteFunc(s.troubles, func(r Report) bool { return r.Kind == TroubleDaemonDown || r.Kind == TroubleDaemonSilent })
	} else {
		s.quorum = h.quorum()
	}
	return s
}

func (h *health) suspicions(o *Observation) (list []suspicion) {
	kafka := cmp.Or(h.kafkaTrouble(), o.kafkaTrouble)
	var alarm string
	var noLeader bool
	for _, id := range slices.Sorted(maps.Keys(h.daemons.Expected)) {
		add := func(kind TroubleKind, what, why string) {
			list = append(list, suspicion{Report: Report{Subject: subjectOf(id), Trouble: Trouble{Kind: kind, What: what, Why: why}, Broker: &id}})
		}
		d := h.daemons.Expected[id]
		a, _ := h.answer(id)
		alarm, noLeader = cmp.Or(alarm, a.Alarm), noLeader || a.NoLeader
		switch {
		case d.Down:
			add(TroubleDaemonDown, "is down", partitionsWait(d.Partitions))
		case a.err != nil:
			add(TroubleDaemonSilent, "does not answer", a.err.Error()+"; "+partitionsWait(d.Partitions))
		}
		if a.Kafka != "" && kafka == "" {
			add(TroubleKafkaDown, "cannot reach Kafka", a.Kafka)
		}
		if a.Failing != "" && kafka == "" {
			add(TroubleWorkFailing, "has work that keeps failing", a.Failing)
		}
		if a.Delays != "" && kafka == "" {
			add(TroubleKafkaSlow, "has clients that wait for Kafka", a.Delays)
		}
		if len(a.Overlooked) > 0 {
			add(TroubleEtcdUnlisted, "could found a second cluster after a loss of disks", "its --etcd-initial-cluster lacks "+safetext.List(a.Overlooked, 5)+
				"; install its current folder, or list all members there, and restart it")
		}
		if a.UnusableFiles != "" {
			add(TroubleTLSFile, "does not use a replaced file", a.UnusableFiles)
		}
		if a.Certificates != "" {
			add(TroubleCertificate, "has a certificate to renew", a.Certificates)
		}
		if a.Disk != "" {
			add(TroubleDisk, "cannot store records", a.Disk)
		}
		if a.Logs != "" {
			add(TroubleLogsFailed, "has logs that have failed", a.Logs)
		}
		if a.Shortage != "" {
			add(TroubleGroupRoom, "is short of room for new groups", a.Shortage)
		}
		if a.Foreign != "" {
			add(TroubleLogsForeign, "keeps logs that the registry does not know", a.Foreign+"; bring back their registry or their topics (muster topics create --topic-id ID --partitions N), or delete them")
		}
		if a.Replaced != "" {
			add(TroubleLogsReplaced, "has lost logs", "the records of "+a.Replaced+
				" are gone, and consumers go on with the new ones; if the disk is only unmounted, stop the daemon and mount it")
		}
	}
	if o.Err != nil && o.Err != errTooMany && o.Err != errPanicked {
		list = append(list, suspicion{Report: etcdTrouble(cmp.Or(o.unanswered, o.At), o.Err, noLeader, h.outage().away), certain: noLeader})
	}
	if o.behind.groups > 0 && !o.Outdated() {
		list = append(list, suspicion{Report: o.behind.report()})
	}
	if voters := h.silentVoters(); len(voters) > len(h.outage().away) { // a daemon that is away has its own trouble
		t := Trouble{Kind: TroubleVoterSilent, What: "has a voter that does not answer", Why: "it survives fewer failures without " + safetext.List(voters, 5) +
			"; start that member or repair the network to it, or else remove it with: muster cluster remove " + safetext.ShellWord(voters[0])}
		list = append(list, suspicion{Report: Report{Subject: subjectEtcd, Trouble: t}})
	}
	if alarm != "" {
		list = append(list, suspicion{Report: Report{Subject: subjectEtcd, Trouble: Trouble{Kind: TroubleEtcdAlarm, What: "rejects writes", Why: alarm}}})
	}
	if kafka != "" {
		list = append(list, suspicion{Report: Report{Subject: subjectKafka, Trouble: Trouble{Kind: TroubleKafkaDown, What: "is unreachable from all daemons", Why: kafka}}})
	}
	if h.zooKeeper != "" {
		t := Trouble{Kind: TroubleOldZooKeeper, What: "is out of reach", Why: h.zooKeeper}
		list = append(list, suspicion{Report: Report{Subject: subjectZooKeeper, Trouble: t}})
	}
	return list
}

// droppedRecords returns a suspicion for each daemon that has dropped records. The drops of admitted clients come from the
// registry, so they outlast the daemon. The daemon itself tells the others for five minutes.
func (h *health) droppedRecords(now time.Time) (list []suspicion) {
	const named = 3
	stored, recent := map[int32][]string{}, map[int32]string{}
	for _, c := range h.dropped {
		for _, d := range c.OpenDrops(now) {
			stored[d.Broker] = append(stored[d.Broker], d.Describe(c.Name))
		}
	}
	for id := range h.daemons.Expected {
		if a, _ := h.answer(id); a.Dropped != "" {
			recent[id] = a.Dropped
		}
	}
	ids := slices.AppendSeq(slices.Collect(maps.Keys(stored)), maps.Keys(recent))
	slices.Sort(ids)
	for _, id := range slices.Compact(ids) {
		var parts []string
		if texts := stored[id]; len(texts) > 0 {
			parts = append(parts, safetext.More(strings.Join(texts[:min(len(texts), named)], "; "), len(texts)-named)+
				"; then send those records again, and run: muster cutover accept --finding "+cutover.DroppedFinding)
		}
		if recent[id] != "" {
			parts = append(parts, recent[id]+"; then send those records again; this report ends 5 minutes after the last refusal")
		}
		t := Trouble{Kind: TroubleDropped, What: "has dropped records", Why: strings.Join(parts, "; also ")}
		list = append(list, suspicion{Report: Report{Subject: subjectOf(id), Trouble: t, Broker: &id}})
	}
	return list
}

// silentVoters returns the members of etcd that some daemon's member cannot reach, sorted.
func (h *health) silentVoters() (names []string) {
	for id := range h.answers {
		if a, known := h.answer(id); known && a.err == nil && !a.NoLeader {
			names = append(names, strings.Fields(a.SilentVoters)...)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// quorum returns nil unless a daemon whose member has a leader has told the number of voters.
func (h *health) quorum() (least *Quorum) {
	silent := h.silentVoters()
	for _, id := range slices.Sorted(maps.Keys(h.answers)) {
		a, known := h.answer(id)
		if !known || a.err != nil || a.NoLeader || a.Voters == 0 {
			continue
		}
		// The daemons' numbers differ while a member is added or removed. A silent one may then be no voter any more.
		if least != nil && least.Voters != a.Voters && len(silent) > 0 {
			return nil
		}
		reserve := max((a.Voters-1)/2-len(silent), 0)
		if least == nil || reserve < least.Reserve {
			least = &Quorum{Voters: a.Voters, Silent: silent, Reserve: reserve}
		}
	}
	return least
}

func partitionsWait(n int) string {
	switch n {
	case 0:
		return "no partition waits for it"
	case 1:
		return "1 partition waits"
	}
	return safetext.Count(n, "partition") + " wait"
}

// etcdTrouble returns the trouble of an etcd that fails with err. noLeader is what a daemon says.
func etcdTrouble(since time.Time, err error, noLeader bool, away []int32) Report {
	r := Report{Subject: subjectEtcd, Affects: []string{}, Trouble: Trouble{Kind: TroubleNoQuorum, What: "has no quorum",
		Why: "Muster's consumers stop, and nobody can join a group or commit to etcd; start its members that are down, or repair the network between them", Since: since}}
	switch {
	case noLeader || errors.Is(err, registry.ErrNoLeader):
	case errors.Is(err, registry.ErrUnreachable):
		r.What, r.Why = "cannot be reached", r.Why+"; "+err.Error()
	case errors.Is(err, registry.ErrSlow) || errors.Is(err, context.DeadlineExceeded):
		r.Kind, r.What = TroubleEtcdSlow, "is slow"
		r.Why = "its answers are late or missing, so joins and commits wait and sessions may end; check the processors and the disks of its members, and the network to them"
	default:
		r.What, r.Why = "does not answer", err.Error() // nothing shows that a member is down
	}
	var names []string
	for _, id := range away {
		names = append(names, subjectOf(id))
	}
	if len(names) > 0 {
		r.Why = "no answer from " + kafkagroup.Names(names) + "; " + r.Why
	}
	return r
}

// LookAtDaemons returns the Status that one look at the registry can tell, for a tool that no
// daemon gives a better one. It has the daemons that are down, and no groups.
func LookAtDaemons(ctx context.Context, st registry.Store, root registry.Root) (Status, error) {
	m, err := daemons.Read(ctx, st, root)
	if err != nil {
		return Status{}, err
	}
	h, o := health{daemons: m}, Observation{At: time.Now()}
	o.cluster = h.status(o.At, &o)
	return o.Status(), nil
}
