package page

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

const (
	inventoryInterval = 5 * time.Second
	// doctorInterval is long because the doctor reads the whole registry.
	doctorInterval = 30 * time.Second
	// doctorLimit leaves room for the doctor's longest wait, which is 65 s.
	doctorLimit = 2 * time.Minute
	maxFindings = 200
)

// clusterView shows daemons, topics and the doctor's findings.
type clusterView struct{ *site }

func newClusterView(s *site, w *watcher) clusterView {
	s.inventory.watch(w)
	s.doctor.watch(w)
	return clusterView{s}
}

// inventory is the daemons and topics.
type inventory struct {
	At      int64 `json:"at"`
	Problem text  `json:"problem"`
	Kafka   name  `json:"kafka,omitempty"` // the id of the cluster behind the daemons

	daemons []row
	topics  []topicRow
}

type daemonRow struct {
	ID      int32  `json:"id"`
	Address name   `json:"address"`
	Trouble text   `json:"trouble"`           // why it does not answer
	NoKafka text   `json:"noKafka,omitempty"` // why it does not reach Kafka
	Down    bool   `json:"down,omitempty"`
	Leads   int    `json:"leads"`
	Since   int64  `json:"since"`
	Command string `json:"command"`
}

type topicRow struct {
	Name       name    `json:"name"`
	Partitions int     `json:"partitions"`
	NoLog      bool    `json:"noLog"`
	Kafka      bool    `json:"kafka,omitempty"`
	Daemons    []int32 `json:"daemons"`
	Groups     int     `json:"groups"`
	Lag        *int64  `json:"lag"` // of the group that is furthest behind
	Command    string  `json:"command"`
}

// examination is what the doctor said.
type examination struct {
	At        int64  `json:"at"`
	Busy      bool   `json:"busy"` // with the next one
	Problem   text   `json:"problem"`
	Keys      int    `json:"keys"`
	Findings  int    `json:"findings"` // including those beyond maxFindings
	Healthy   bool   `json:"healthy"`
	Unsettled int    `json:"unsettled"`
	Command   string `json:"command"`

	rows []row
}

// findingRow leaves out the finding's repair on purpose.
type findingRow struct {
	Severity doctor.Severity `json:"severity"`
	Code     doctor.Code     `json:"code"`
	Path     name            `json:"path"`
	Group    name            `json:"group"`
	GroupID  string          `json:"groupId"`
	What     text            `json:"what"`
	Means    text            `json:"means"`
	Do       text            `json:"do"`
	Command  string          `json:"command"`
}

func (v clusterView) render(o *groups.Observation, f *frame) {
	e := orZero(v.doctor.latest.Load())
	e.Busy, e.Command = v.doctor.busy.Load() || e.At == 0, v.commands.Plain("registry doctor")
	single(f, "doctor", &e)
	f.list("findings", e.rows)

	// What an earlier viewer has left behind must not pass for the present.
	if inv := v.inventory.latest.Load(); inv != nil && f.Now-inv.At <= (inventoryInterval+readLimit).Milliseconds() {
		single(f, "inventory", inv)
		f.list("daemons", inv.daemons)
		f.list("topics", withReaders(inv.topics, o))
	}
}

// withReaders adds what the groups say of the topics.
func withReaders(topics []topicRow, o *groups.Observation) []row {
	readers, lags := map[name]int{}, map[name]*int64{}
	for _, g := range o.Groups {
		for _, t := range g.Topics {
			if t.Unsubscribed {
				continue
			}
			n := name(t.Topic)
			readers[n]++
			if t.Lag != nil && *t.Lag >= orZero(lags[n]) {
				lags[n] = t.Lag
			}
		}
	}
	rows := make([]row, len(topics))
	for i, t := range topics {
		t.Groups, t.Lag = readers[t.Name], lags[t.Name]
		rows[i] = row{url.QueryEscape(string(t.Name)), t}
	}
	return rows
}

func (s *site) readInventory(ctx context.Context) *inventory {
	ctx, cancel := context.WithTimeout(ctx, readLimit)
	defer cancel()
	inv := &inventory{}
	brokers, _, err := doctor.AllBrokers(ctx, s.Dialer, s.Store, s.Root) // the doctor reports unreadable records
	for _, b := range brokers {
		id := strconv.Itoa(int(b.ID))
		kafka := orZero(b.Kafka)
		inv.Kafka = cmp.Or(inv.Kafka, name(kafka.ClusterID))
		var address name
		if b.Host != "" {
			address = name(net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port))))
		}
		inv.daemons = append(inv.daemons, row{id, daemonRow{ID: b.ID, Address: address, Down: b.Down,
			Trouble: text(orZero(b.Trouble)), NoKafka: text(orZero(kafka.Trouble)),
			Leads: b.Leads, Since: millis(b.Registered), Command: s.commands.On("brokers describe", id)}})
	}
	if err == nil {
		inv.topics, err = s.readTopics(ctx)
	}
	inv.At, inv.Problem = time.Now().UnixMilli(), errorText(err)
	return inv
}

func (s *site) readTopics(ctx context.Context) ([]topicRow, error) {
	kvs, _, err := registry.List(ctx, s.Store, s.Root.Topics(), 0)
	if err != nil {
		return nil, fmt.Errorf("list topics: %w", err)
	}
	var rows []topicRow
	for _, kv := range kvs {
		topic, rec, ok, err := s.Root.ParseTopic(kv)
		if !ok || err != nil || rec.Gone != "" {
			continue
		}
		daemons := map[int32]bool{}
		for _, replicas := range rec.Partitions {
			for _, id := range replicas {
				daemons[id] = true
			}
		}
		rows = append(rows, topicRow{Name: name(topic), Partitions: len(rec.Partitions), NoLog: rec.NoLog, Kafka: rec.Kafka,
			Daemons: append([]int32{}, slices.Sorted(maps.Keys(daemons))...), Command: s.commands.On("topics describe", topic)})
	}
	return rows, nil
}

func (s *site) examine(ctx context.Context) *examination {
	ctx, cancel := context.WithTimeout(ctx, doctorLimit)
	defer cancel()
	report, err := (&doctor.Doctor{Store: s.Store, Root: s.Root, Ask: doctor.Network(s.Dialer), Etcd: s.Etcd}).Examine(ctx)
	if err != nil {
		return &examination{At: time.Now().UnixMilli(), Problem: errorText(err)}
	}
	e := &examination{At: time.Now().UnixMilli(), Keys: report.Keys, Findings: len(report.Findings), Healthy: report.Healthy, Unsettled: report.Unsettled}
	seen := map[string]int{}
	for _, f := range report.Findings[:min(len(report.Findings), maxFindings)] {
		if f.Code == doctor.CodeUnreadableAccess { // the page names no user or ACL, even in the key of a row
			f.Key, f.What = access.Prefix(""), ""
		}
		key := string(f.Code) + url.QueryEscape(f.Key)
		seen[key]++
		e.rows = append(e.rows, row{fmt.Sprint(key, "/", seen[key]), s.findingRow(f)})
	}
	return e
}

func (s *site) findingRow(f doctor.Finding) findingRow {
	r := findingRow{Severity: f.Severity, Code: f.Code, Path: name(f.Key), Group: name(orZero(f.Group)), GroupID: url.QueryEscape(orZero(f.Group)),
		What: text(s.commands.WithFlagsNote(f.What)), Means: text(f.Means), Do: text(s.commands.WithFlagsNote(f.Do)), Command: s.commands.Plain("registry doctor")}
	switch f.Code {
	case doctor.CodeUnreadableRecord, doctor.CodeCountMismatch, doctor.CodeOwnerWithoutMember, doctor.CodeOwnerWithoutLease,
		doctor.CodeOwnerOfDeletedTopic:
		// These quote a value that nothing has checked.
		r.What, r.Command = "", s.commands.On("registry get", f.Key)
	default:
		if f.Record != nil {
			r.Command = s.commands.ShareRecord(*f.Record)
		} else if f.Group != nil {
			r.Command = s.commands.On("groups describe", *f.Group)
		}
	}
	return r
}
