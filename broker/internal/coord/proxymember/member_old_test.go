package proxymember_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"path"
	"slices"
	"strconv"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/offsets"
)

const (
	groupNode = "/consumers/" + groupName
	idsNode   = groupNode + "/ids"

	rebalanceTries   = 4
	rebalanceBackoff = 2 * time.Second
)

// oldConsumer is the high-level consumer of Kafka 0.8.2 with its flaws. It releases everything at
// each change, reads offsets before it claims, commits without a fence, watches no owner, and
// gives up after four tries.
type oldConsumer struct {
	kafkaClient
	zk        *zktest.Client // nil between two connections
	zkSession zktest.Session
	expired   bool
	watching  bool
	triggered bool
	written   map[partition]int64 // what it believes ZooKeeper to have
}

// consumeOld lasts for one session.
func consumeOld(m *member) error {
	c := &oldConsumer{kafkaClient: kafkaClient{holdings: newHoldings(m), generation: -1},
		zkSession: zktest.Session{TimeoutMs: int(sessionTimeout.Milliseconds())}}
	defer c.do(zktest.CloseSession())
	defer c.close()
	streams, _ := json.Marshal(m.streams())
	record := fmt.Sprintf(`{"version":1,"subscription":%s,"pattern":"static","timestamp":"%d"}`, streams, time.Now().UnixMilli())
	if code := c.createEphemeral(idsNode+"/"+m.name, record); code != zktest.OK {
		return fmt.Errorf("register: error %d", code)
	}
	if !c.rebalance() {
		return errors.New("the first rebalance has failed")
	}
	for !c.expired && pause.Sleep(m.running, m.w.upTo(time.Second)) {
		c.do(zktest.Exists(idsNode, false)) // collects the events
		for c.triggered && m.running.Err() == nil {
			c.rebalance()
		}
		if next := c.poll(); m.w.oneIn(2) {
			c.commitOffsets(next)
		}
	}
	c.commitOffsets(c.poll())
	return nil
}

// impatientConn gives up on a silent server, as ZooKeeper's client does.
type impatientConn struct{ net.Conn }

func (c impatientConn) Read(b []byte) (int, error) {
	c.SetReadDeadline(time.Now().Add(sessionTimeout * 2 / 3))
	return c.Conn.Read(b)
}

func (c *oldConsumer) topicNodes() (nodes []string) {
	for _, topic := range c.topics() {
		nodes = append(nodes, "/brokers/topics/"+topic)
	}
	return nodes
}

func (c *oldConsumer) attach() {
	pause.Sleep(c.ctx, c.w.upTo(retryBackoff))
	conn, err := c.dial(c.ctx, address(c.w.intN(daemons), zooKeeperPort))
	if err != nil {
		return
	}
	zk := zktest.New(c.w.t, impatientConn{conn})
	if code := zk.Connect(c.zkSession); code != zktest.OK {
		c.expired = code == zktest.SessionExpired
		zk.Close()
		return
	}
	c.zk = zk
	zk.KeepAlive()
	if c.watching {
		c.try(zktest.SetWatches(c.zkSession.Zxid, c.topicNodes(), nil, []string{idsNode}))
	}
}

func (c *oldConsumer) try(r zktest.Request) (reply zktest.Reply, answered bool) {
	sent := time.Now()
	reply = c.zk.Do(r)
	c.zkSession, c.triggered = c.zk.Session, len(c.zk.Events()) > 0 || c.triggered
	if reply.Err == zktest.ConnectionLoss || reply.Err == zktest.SessionExpired || reply.Err == zktest.SessionMoved {
		c.log.Info("loses its ZooKeeper connection")
		c.zk.Close()
		c.zk = nil
		return reply, false
	}
	c.session.begin(sessionTimeout - time.Since(sent))
	return reply, true
}

// do repeats a request until it is answered or the session is over.
func (c *oldConsumer) do(r zktest.Request) zktest.Reply {
	for !c.expired && c.ctx.Err() == nil {
		if c.zk == nil {
			c.attach()
		} else if reply, answered := c.try(r); answered {
			return reply
		}
	}
	return zktest.Reply{Err: zktest.SessionExpired}
}

func (c *oldConsumer) create(node, data string, flags int) int {
	code := c.do(zktest.Create(node, data, flags)).Err
	if code == zktest.NoNode {
		c.create(path.Dir(node), "", zktest.Persistent)
		code = c.do(zktest.Create(node, data, flags)).Err
	}
	return code
}

func (c *oldConsumer) createEphemeral(node, data string) int {
	code := c.create(node, data, zktest.Ephemeral)
	if code == zktest.NodeExists && string(c.do(zktest.GetData(node, false)).Data) == data {
		return zktest.OK
	}
	return code
}

func ownerNode(p partition) string  { return groupNode + "/owners/" + p.String() }
func offsetNode(p partition) string { return groupNode + "/offsets/" + p.String() }

func (c *oldConsumer) rebalance() bool {
	c.triggered, c.watching = false, true
	c.do(zktest.GetChildren(idsNode, true))
	for _, node := range c.topicNodes() {
		c.do(zktest.Exists(node, true))
	}
	for range rebalanceTries {
		if c.tryRebalance() {
			return true
		}
		c.log.Info("fails to rebalance")
		if c.expired || !pause.Sleep(c.ctx, rebalanceBackoff) {
			break
		}
	}
	return false
}

func (c *oldConsumer) tryRebalance() bool {
	next, held := c.poll(), c.held()
	for _, t := range c.tenures {
		c.w.ledger.end(t)
	}
	if !c.commitOffsets(next) {
		return false
	}
	clear(c.tenures)
	c.release(held)
	share, ok := c.share()
	if !ok {
		return false
	}
	found, ok := c.fetchOffsets(share)
	if !ok {
		return false
	}
	if c.beforeClaims != nil {
		c.beforeClaims(c)
	}
	c.log.Info("claims", "offsets", found)
	var claimed []partition
	for _, p := range share {
		if code := c.createEphemeral(ownerNode(p), c.name+"-0"); code == zktest.OK {
			claimed = append(claimed, p)
		} else if code != zktest.NodeExists {
			return false // an exception, which leaves the claims behind
		}
	}
	if len(claimed) < len(share) {
		c.release(claimed)
		return false
	}
	c.written = found
	c.start(found)
	return true
}

func (c *oldConsumer) release(list []partition) {
	for _, p := range list {
		c.do(zktest.Delete(ownerNode(p), -1))
	}
}

func (c *oldConsumer) share() (share []partition, ok bool) {
	threads := map[string][]string{}
	for _, id := range c.do(zktest.GetChildren(idsNode, false)).Children {
		var record struct{ Subscription map[string]int }
		if json.Unmarshal(c.do(zktest.GetData(idsNode+"/"+id, false)).Data, &record) != nil {
			return nil, false
		}
		for topic, streams := range record.Subscription {
			for n := range streams {
				threads[topic] = append(threads[topic], fmt.Sprintf("%s-%d", id, n))
			}
		}
	}
	for _, node := range c.topicNodes() {
		var record struct{ Partitions map[int32]any }
		topic := path.Base(node)
		slices.Sort(threads[topic])
		i := slices.Index(threads[topic], c.name+"-0")
		if json.Unmarshal(c.do(zktest.GetData(node, false)).Data, &record) != nil || i < 0 {
			return nil, false
		}
		share = append(share, rangeOf(inTopic(topic, slices.Sorted(maps.Keys(record.Partitions))), i, len(threads[topic]))...)
	}
	return share, true
}

func (c *oldConsumer) fetchOffsets(share []partition) (found map[partition]int64, ok bool) {
	found = map[partition]int64{}
	for _, p := range share {
		found[p] = offsets.None
	}
	for c.kind != oldZooKeeper {
		if inKafka, err := c.fetch(1, share); err == nil {
			found = inKafka
			break
		}
		if !pause.Sleep(c.running, time.Second) {
			return nil, false
		}
	}
	if c.kind == oldKafka {
		return found, true
	}
	for _, p := range share {
		if reply := c.do(zktest.GetData(offsetNode(p), false)); reply.Err != zktest.NoNode {
			offset, err := strconv.ParseInt(string(reply.Data), 10, 64)
			if err != nil {
				return nil, false
			}
			found[p] = max(found[p], offset)
		}
	}
	return found, true
}

// commitOffsets returns false for an exception. A failed commit to the topic throws none.
func (c *oldConsumer) commitOffsets(next map[partition]int64) bool {
	list := slices.Collect(maps.Keys(next))
	if c.kind != oldZooKeeper && !c.expired {
		c.w.ledger.noteUnfenced(next)
		list = c.commit(1, next)
	}
	for _, p := range list {
		if c.kind == oldKafka || next[p] == c.written[p] {
			continue
		}
		text := strconv.FormatInt(next[p], 10)
		code := c.do(zktest.SetData(offsetNode(p), text, -1)).Err
		if code == zktest.NoNode {
			code = c.create(offsetNode(p), text, zktest.Persistent)
		}
		if code == zktest.NodeExists {
			code = c.do(zktest.SetData(offsetNode(p), text, -1)).Err
		}
		if code != zktest.OK {
			return c.kind != oldZooKeeper
		}
		c.written[p] = next[p]
		c.w.ledger.acknowledge(c.tenures[p], next[p])
	}
	return true
}
