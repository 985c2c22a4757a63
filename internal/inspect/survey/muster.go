package survey

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/watch"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

type musterGroup struct {
	*groups.Facts
	inRegistry    int // the number of offsets that the group has in the registry
	unregistered  keys.Unregistered
	ownLayout     bool   // the group has no offset keys, but has ZooKeeper nodes with values outside Kafka's layout
	secondAddress string // a text that names the members at Muster which commit directly to Kafka, or ""
}

func (f *facts) readMuster(ctx context.Context, o Options) error {
	brokers, _, err := registry.List(ctx, o.Store, o.Root.Brokers(), 0)
	if err != nil {
		return fmt.Errorf("list the daemons: %w", err)
	}
	id, _, err := registry.GetKey(ctx, o.Store, o.Root.ClusterID())
	if err != nil {
		return fmt.Errorf("read the cluster id: %w", err)
	}
	f.cluster = string(cmp.Or(id, &registry.KV{}).Value)
	if err := f.readRights(ctx, o, brokers); err != nil {
		return err
	}
	coordinated, err := client.HasOffsetsTopic(ctx, o.Store, o.Root)
	if err != nil {
		return err
	}
	seeds, _, err := client.Seeds(ctx, o.Store, o.Root)
	if err != nil {
		return err
	}
	var logs groups.Logs
	var topic groups.Topic
	if daemons, err := groupapi.Open(o.Dialer, seeds...); err != nil {
		f.unknown = append(f.unknown, "lag and Kafka clients at Muster are unknown: "+err.Error())
	} else {
		defer daemons.Close()
		logs = daemons
		if coordinated { // if the topic __consumer_offsets does not exist, asking for its offsets would create it
			topic = daemons
		}
	}
	found, bad, err := groups.Survey(ctx, o.Store, o.Root, logs, topic)
	if err != nil {
		return err
	}
	for _, err := range bad { // skip errors about unreadable records, which "muster registry doctor" reports
		if errors.Is(err, groups.ErrUnknownOffsets) || errors.Is(err, groups.ErrUnknownMembers) {
			f.unknown = append(f.unknown, "at Muster, "+err.Error())
		}
	}
	observed := watch.AskBrokers(ctx, o.Dialer, o.Root, brokers, "").Groups
	f.muster = make(map[string]*musterGroup, len(found))
	for _, s := range found {
		s.Facts.Adopt(observed[s.Facts.Group])
		f.muster[s.Facts.Group] = &musterGroup{Facts: s.Facts, inRegistry: s.Overview.Offsets}
	}
	return oldzk.Each(len(found), func(i int) (err error) {
		if g := f.muster[found[i].Facts.Group]; g.Members == 0 && (g.inRegistry > 0 || f.estate.Records[g.Group].State == cutover.Here) {
			g.unregistered, err = keys.ReadUnregistered(ctx, o.Store, o.Root, g.Group, time.Now())
		}
		return err
	})
}

// throughDaemons gets facts about Kafka by asking the daemons, so Kafka checks the rights of the daemons' user.
type throughDaemons struct {
	*groupapi.Client
	dialer groupapi.Dialer
	seeds  []string
	first  string // the address of a daemon that has reached Kafka
}

// openDaemons returns a kafkaAsker that asks about Kafka through the daemons. It returns nil if the
// cluster has no Kafka, or if no daemon reaches Kafka.
func openDaemons(ctx context.Context, o Options, f *facts) (_ kafkaAsker, err error) {
	if f.kafka.clusterID, err = registry.KafkaClusterID(ctx, o.Store, o.Root); err != nil || f.kafka.clusterID == "" {
		f.kafka.absent = true
		return nil, err
	}
	d := throughDaemons{dialer: o.Dialer}
	if d.seeds, _, err = client.Seeds(ctx, o.Store, o.Root); err != nil {
		return nil, err
	}
	var first upstreaminfo.Report
	if first, d.first, err = d.report(ctx); err == nil {
		f.kafka.tooOld = first.LackingVersions
		d.Client, err = groupapi.Open(o.Dialer, d.seeds...)
	}
	if err != nil {
		f.unknown = append(f.unknown, withoutKafka+": "+err.Error())
		return nil, nil
	}
	return d, nil
}

func (d throughDaemons) report(ctx context.Context, topics ...string) (_ upstreaminfo.Report, address string, _ error) {
	r, address, err := upstreaminfo.AskAny(ctx, d.dialer, d.seeds, topics...)
	if err == nil && r.Trouble != "" {
		err = errors.New("no daemon reaches Kafka: " + r.Trouble)
	}
	return r, address, err
}

func (d throughDaemons) readRetention(ctx context.Context) upstreaminfo.Retention {
	return upstreaminfo.AskRetention(ctx, d.dialer, d.first)
}

// listGroups returns no groups, because readMuster has already found all groups that the daemons list.
func (throughDaemons) listGroups(context.Context) ([]string, error) { return nil, nil }

func (d throughDaemons) describeGroups(ctx context.Context, names []string) (map[string]*kafkaGroup, error) {
	holds, err := d.Holds(ctx, names...)
	found := make(map[string]*kafkaGroup, len(holds))
	var problem error
	for name, h := range holds {
		g := &kafkaGroup{exists: h.Known, held: h.Held, hold: &h, described: h.Problem == "", visited: h.Joined && !h.Fragile}
		for _, m := range h.Others {
			g.addMember(m.Host)
		}
		if h.Unauthorized {
			g.denial = "Kafka denies the group to the daemons' user"
		} else if h.Problem != "" {
			problem = errors.New(h.Problem)
		} else if h.Denied {
			g.denial = "the daemons' user lacks the right Read on the group"
		}
		found[name] = g
	}
	return found, client.JoinErrors(problem, err)
}

func (d throughDaemons) fetchOffsets(ctx context.Context, topics map[string][]string) (map[string]map[registry.TopicPartition]groupapi.Offset, error) {
	return d.Fetch(ctx, slices.Collect(maps.Keys(topics))...)
}

func (d throughDaemons) describeTopics(ctx context.Context, names []string) (map[string]kafkaTopic, error) {
	found := map[string]kafkaTopic{}
	for part := range slices.Chunk(names, batch) {
		r, _, err := d.report(ctx, part...)
		if err != nil {
			return found, err
		}
		for _, name := range part {
			t, served := r.Topics[name]
			switch {
			case !served && r.Pattern != "":
				found[name] = kafkaTopic{denial: "the daemons' --kafka-topics leaves out topic " + name, excluded: true}
			case t.Error == "" || t.Hidden() || t.Absent():
				found[name] = kafkaTopic{partitions: int32(len(t.Partitions)), denial: t.Denial(name)}
			}
		}
	}
	return found, nil
}
