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
	"strings"
	"time"

	"github.com/muster-io/muster/internal/agent"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

const inventoryInterval = 5 * time.Second

// clusterView shows what muster status prints, and the daemons, the members of etcd and the topics.
type clusterView struct {
	*site
	opened, judged time.Time
	outages        string // when it last judged
}

func newClusterView(s *site, w *watcher) *clusterView {
	s.inventory.watch(w)
	s.doctor.watch(w)
	s.etcd.watch(w)
	return &clusterView{site: s, opened: time.Now()}
}

// inventory is the daemons and topics.
type inventory struct {
	At      int64 `json:"at"`
	Problem text  `json:"problem"`
	Kafka   name  `json:"kafka,omitempty"` // the id of the cluster behind the daemons

	daemons []daemonRow
	topics  []topicRow
	agents  *int // nil if it is unknown
	notes   []string
}

type daemonRow struct {
	ID      int32  `json:"id"`
	Address name   `json:"address"`
	State   string `json:"state"`             // as in a groups.Checkup
	Trouble text   `json:"trouble"`           // why it does not answer
	NoKafka text   `json:"noKafka,omitempty"` // why it does not reach Kafka
	Leads   *int   `json:"leads"`
	Since   int64  `json:"since"`
	Command string `json:"command"`
}

// etcdMembers is the result of muster cluster members.
type etcdMembers struct {
	Problem text   `json:"problem"`
	Command string `json:"command"`

	at   time.Time
	rows []row
}

type etcdRow struct {
	Name    name   `json:"name"`
	Role    string `json:"role"`
	Peer    text   `json:"peer"`
	Answers string `json:"answers"`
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

func (v *clusterView) render(o *groups.Observation, f *frame) {
	// What an earlier viewer has left behind, or a read that hangs, must not pass for the present.
	const maxAge = inventoryInterval + readLimit + heartbeat
	inv := orZero(v.inventory.latest.Load())
	if f.Now-inv.At > maxAge.Milliseconds() {
		inv = inventory{}
	}
	single(f, "inventory", &inv)
	f.list("daemons", v.daemonRows(inv.daemons, o.Checkups()))
	f.list("topics", withReaders(inv.topics, o))
	members := orZero(v.etcd.latest.Load())
	if f.noQuorum {
		members = etcdMembers{Problem: "etcd has no leader that this daemon reaches"}
	} else if time.Since(members.at) > maxAge {
		members = etcdMembers{}
	}
	single(f, "etcd", &members)
	f.list("etcd-members", members.rows)
	// Thousands of groups may have findings, so only news of the cluster are judged at once.
	if outages := outagesOf(o); outages != v.outages || time.Since(v.judged) >= heartbeat/2 {
		v.outages, v.judged = outages, time.Now()
		v.renderVerdict(o, inv, f)
	}
}

// daemonRows takes the states from the checkups, which are fresher than the inventory and go on without etcd.
func (s *site) daemonRows(listed []daemonRow, checkups []groups.Checkup) (rows []row) {
	all := map[int32]daemonRow{}
	for _, d := range listed {
		all[d.ID] = d
	}
	for _, c := range checkups {
		d := all[c.Broker]
		all[c.Broker] = daemonRow{ID: c.Broker, Address: cmp.Or(name(c.Address), d.Address), State: c.State, Trouble: text(c.Why),
			NoKafka: text(c.NoKafka), Leads: d.Leads, Since: millis(&c.Registered)}
	}
	for _, id := range slices.Sorted(maps.Keys(all)) {
		d, key := all[id], strconv.Itoa(int(id))
		d.Command = s.commands.On("brokers describe", key)
		rows = append(rows, row{key, d})
	}
	return rows
}

func (s *site) readEtcdMembers(ctx context.Context) *etcdMembers {
	m := &etcdMembers{Command: s.commands.Plain("cluster members")}
	if s.Quorum == nil {
		return m
	}
	ctx, cancel := context.WithTimeout(ctx, readLimit)
	defer cancel()
	q, err := s.Quorum(ctx)
	if m.at, m.Problem = time.Now(), errorText(err); err != nil {
		return m
	}
	for _, e := range daemons.EtcdMembers(q) {
		m.rows = append(m.rows, row{e.ID, etcdRow{name(cmp.Or(orZero(e.Name), e.ID)), e.Role, text(strings.Join(e.PeerURLs, ", ")), e.AnswersText()}})
	}
	return m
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
		kafka := orZero(b.Kafka)
		inv.Kafka = cmp.Or(inv.Kafka, name(kafka.ClusterID))
		var address name
		if b.Host != "" {
			address = name(net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port))))
		}
		d := daemonRow{ID: b.ID, Address: address, State: groups.DaemonUp, NoKafka: text(orZero(kafka.Trouble)), Leads: &b.Leads, Since: millis(b.Registered)}
		if b.Down {
			d.State = groups.DaemonDown
		} else if b.Trouble != nil {
			d.State, d.Trouble = groups.DaemonSilent, text(*b.Trouble)
		}
		inv.daemons = append(inv.daemons, d)
	}
	if n, err := agent.Count(ctx, s.Store, s.Root); err == nil {
		inv.agents = &n
	}
	live, _, _ := registry.LiveBrokers(ctx, s.Store, s.Root) // the other reads report errors
	if mixed := daemons.DescribeVersions(live); mixed != "" {
		inv.notes = append(inv.notes, mixed)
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
		homes := map[int32]bool{}
		for _, replicas := range rec.Partitions {
			for _, id := range replicas {
				homes[id] = true
			}
		}
		rows = append(rows, topicRow{Name: name(topic), Partitions: len(rec.Partitions), NoLog: rec.NoLog, Kafka: rec.Kafka,
			Daemons: append([]int32{}, slices.Sorted(maps.Keys(homes))...), Command: s.commands.On("topics describe", topic)})
	}
	return rows, nil
}
