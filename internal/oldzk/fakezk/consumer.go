package fakezk

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/oldzk"
)

// A Consumer makes the requests to ZooKeeper that one of Kafka 0.8 makes with one stream and the range
// strategy. It rebalances only when its watch fires, and commits only offsets that have changed.
type Consumer struct {
	Group, Name string
	Topics      []string
	Address     string
	Dial        zk.Dialer
	// Interval is the time between two calls of Read for each partition, and so between two commits.
	Interval time.Duration
	// Read handles the records from an offset on, which is -1 if there is none, and returns the next offset.
	Read func(topic string, partition int32, offset int64) int64
	// Owns is called with the partitions of each topic after a rebalance, and with nil when they are released.
	Owns func(map[string][]int32)
}

const sessionTimeout = 20 * time.Second

type claim struct {
	topic             string
	partition         int32
	offset, committed int64
}

// A member is a Consumer in one session.
type member struct {
	*Consumer
	conn   *zk.Conn
	claims []*claim
}

// Run consumes until ctx ends, and then commits and leaves. After a failure it starts a new session.
func (c *Consumer) Run(ctx context.Context) error {
	for {
		conn, _, err := zk.Connect([]string{c.Address}, sessionTimeout, zk.WithDialer(oldzk.KeepZxids(c.Dial)), zk.WithLogger(slog.NewLogLogger(slog.DiscardHandler, 0)))
		if err != nil {
			return err
		}
		err = (&member{Consumer: c, conn: conn}).consume(ctx)
		c.Owns(nil)
		conn.Close()
		if !pause.Sleep(ctx, c.Interval) {
			return err
		}
	}
}

func (m *member) id() string { return m.Group + "_" + m.Name }

func (m *member) node(dir string, c *claim) string {
	return fmt.Sprintf("/consumers/%s/%s/%s/%d", m.Group, dir, c.topic, c.partition)
}

func (m *member) consume(ctx context.Context) error {
	ids := "/consumers/" + m.Group + "/ids"
	rec := `{"version":1,"subscription":{"` + strings.Join(m.Topics, `":1,"`) + `":1},"pattern":"static","timestamp":"1"}`
	err := m.create(ids+"/"+m.id(), rec, zk.FlagEphemeral)
	for err == nil && ctx.Err() == nil {
		var members []string
		var changed <-chan zk.Event
		if members, _, changed, err = m.conn.ChildrenW(ids); err != nil {
			return err
		}
		slices.Sort(members)
		switch err = m.rebalance(ids, members); err {
		case nil:
			err = cmp.Or(m.read(ctx, changed), m.release())
		case zk.ErrNodeExists, zk.ErrNoNode: // the others are rebalancing too
			err = m.release()
			pause.Sleep(ctx, m.Interval)
		}
	}
	return err
}

func (m *member) rebalance(ids string, members []string) error {
	owned := map[string][]int32{}
	for _, topic := range m.Topics {
		var streams []string
		for _, id := range members {
			var rec struct{ Subscription map[string]int }
			if err := m.decode(ids+"/"+id, &rec); err != nil {
				return err
			}
			streams = append(streams, slices.Repeat([]string{id}, rec.Subscription[topic])...)
		}
		var rec struct{ Partitions map[string]any }
		at := slices.Index(streams, m.id())
		if err := m.decode("/brokers/topics/"+topic, &rec); err != nil || at < 0 {
			return cmp.Or(err, zk.ErrSessionExpired)
		}
		first := func(i int) int32 {
			return int32(len(rec.Partitions)/len(streams)*i + min(i, len(rec.Partitions)%len(streams)))
		}
		for p := first(at); p < first(at+1); p++ {
			c := &claim{topic: topic, partition: p, offset: -1}
			if err := m.decode(m.node("offsets", c), &c.offset); err != nil && err != zk.ErrNoNode {
				return err
			}
			if err := m.create(m.node("owners", c), m.id()+"-0", zk.FlagEphemeral); err != nil {
				return err
			}
			c.committed = c.offset
			m.claims, owned[topic] = append(m.claims, c), append(owned[topic], p)
		}
	}
	m.Owns(owned)
	return nil
}

func (m *member) read(ctx context.Context, changed <-chan zk.Event) error {
	for {
		for _, c := range m.claims {
			c.offset = m.Read(c.topic, c.partition, c.offset)
			if c.offset == c.committed {
				continue
			}
			value := strconv.FormatInt(c.offset, 10)
			_, err := m.conn.Set(m.node("offsets", c), []byte(value), -1)
			if err == zk.ErrNoNode {
				err = m.create(m.node("offsets", c), value, 0)
			}
			if err != nil {
				return err
			}
			c.committed = c.offset
		}
		select {
		case <-ctx.Done():
			return nil
		case e := <-changed:
			return e.Err
		case <-time.After(m.Interval):
		}
	}
}

func (m *member) release() (err error) {
	m.Owns(nil)
	for _, c := range m.claims {
		if err == nil {
			err = m.conn.Delete(m.node("owners", c), -1)
		}
	}
	m.claims = nil
	return err
}

func (m *member) decode(name string, v any) error {
	value, _, err := m.conn.Get(name)
	if err != nil {
		return err
	}
	return json.Unmarshal(value, v)
}

// create also creates the node's ancestors.
func (m *member) create(name, value string, flags int32) error {
	_, err := m.conn.Create(name, []byte(value), flags, zk.WorldACL(zk.PermAll))
	if err != zk.ErrNoNode || path.Dir(name) == "/" {
		return err
	}
	if err := m.create(path.Dir(name), "", 0); err != nil && err != zk.ErrNodeExists {
		return err
	}
	_, err = m.conn.Create(name, []byte(value), flags, zk.WorldACL(zk.PermAll))
	return err
}
