package transfer

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/registry"
)

// ZooKeeper is what was found in one. Nothing is written to it.
type ZooKeeper struct {
	Lines      []Line
	Partitions map[string]int32 // of its topics
	Bad        []error          // nodes whose value is no offset, which are left out
	// ClusterID is the id of its Kafka. It is empty before Kafka 0.10.1, or if it cannot be read.
	ClusterID string
	// Running lists the groups of Lines that have consumers registered there, or whose registrations
	// cannot be read, sorted.
	Running []string
}

// ParseZooKeeper reads host:port,…[/chroot]. A port that is not given is 2181. An IPv6
// address stands in brackets where a port follows.
func ParseZooKeeper(text string) (servers []string, chroot string, err error) {
	hosts, path, given := strings.Cut(text, "/")
	if given {
		chroot = strings.TrimRight("/"+path, "/")
	}
	if strings.Contains(chroot, "//") {
		return nil, "", fmt.Errorf("ZooKeeper %q: the path has an empty element", text)
	}
	for _, h := range strings.Split(hosts, ",") {
		h = strings.TrimSpace(h)
		host, port, err := net.SplitHostPort(h)
		if err != nil { // no port: a name, or an address with or without brackets
			host, port = strings.TrimSuffix(strings.TrimPrefix(h, "["), "]"), "2181"
		}
		if n, err := strconv.ParseUint(port, 10, 16); host == "" || err != nil || n == 0 {
			return nil, "", fmt.Errorf("ZooKeeper %q: want host:port[,host:port…][/chroot]", text)
		}
		servers = append(servers, net.JoinHostPort(host, port))
	}
	return servers, chroot, nil
}

// zkReaders is how many reads are under way at once, on one connection.
const zkReaders = 128

// Limits of a ZooKeeper that does not answer.
const (
	zkConnectLimit = 10 * time.Second
	zkTries        = 5 // of a read whose connection is lost
)

// FromZooKeeper reads the offsets of groups, or if none are named of all, from the
// ZooKeeper of a Kafka. progress, if not nil, is told how many nodes were read so far.
func FromZooKeeper(ctx context.Context, address string, progress func(nodes int), groups ...string) (*ZooKeeper, error) {
	servers, chroot, err := ParseZooKeeper(address)
	if err != nil {
		return nil, err
	}
	conn, err := connectZooKeeper(ctx, servers)
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	w := &zkWalk{conn: conn, chroot: chroot, progress: progress, room: make(chan struct{}, zkReaders), out: &ZooKeeper{Partitions: map[string]int32{}}}
	if err := w.run(ctx, groups); err != nil {
		return nil, fmt.Errorf("read ZooKeeper %s: %w", address, err)
	}
	sortLines(w.out.Lines)
	slices.Sort(w.out.Running)
	return w.out, nil
}

// quiet is a log for the library, whose lines say nothing that an error does not.
type quiet struct{}

func (quiet) Printf(string, ...any) {}

func connectZooKeeper(ctx context.Context, servers []string) (*zk.Conn, error) {
	conn, events, err := zk.Connect(servers, zkConnectLimit, zk.WithLogger(quiet{}))
	if err != nil {
		return nil, fmt.Errorf("connect to ZooKeeper %s: %w", strings.Join(servers, ","), err)
	}
	limit := time.NewTimer(zkConnectLimit)
	defer limit.Stop()
	for {
		select {
		case e := <-events:
			if e.State == zk.StateHasSession {
				return conn, nil
			}
			continue
		case <-limit.C:
			err = fmt.Errorf("no session within %s", zkConnectLimit)
		case <-ctx.Done():
			err = ctx.Err()
		}
		conn.Close()
		return nil, fmt.Errorf("connect to ZooKeeper %s: %w", strings.Join(servers, ","), err)
	}
}

// zkWalk is one walk through the tree.
type zkWalk struct {
	conn     *zk.Conn
	chroot   string
	progress func(int)

	room chan struct{} // a slot for each read under way
	work sync.WaitGroup

	mu    sync.Mutex
	nodes int
	out   *ZooKeeper
	err   error // the first one that ends the walk
}

func (w *zkWalk) run(ctx context.Context, groups []string) error {
	stop := context.AfterFunc(ctx, w.conn.Close) // the library's calls take no context
	defer stop()
	named := len(groups) > 0
	if !named {
		var err error
		if groups, err = w.children("/consumers"); errors.Is(err, zk.ErrNoNode) {
			return w.explainMissing("")
		} else if err != nil {
			return err
		}
	}
	for _, group := range groups {
		w.spawn(ctx, func() error { return w.group(ctx, group, named) })
	}
	w.work.Wait()
	if err := ctx.Err(); err != nil {
		return err
	}
	if w.err != nil {
		return w.err
	}
	if len(w.out.Lines) == 0 && !named {
		if err := w.checkChroot(); err != nil {
			return err
		}
	}
	topics, found := map[string]bool{}, map[string]bool{}
	for _, l := range w.out.Lines {
		topics[l.Topic], found[l.Group] = true, true
	}
	for topic := range topics {
		w.spawn(ctx, func() error { return w.topic(topic) })
	}
	for group := range found {
		w.spawn(ctx, func() error { w.noteRunning(group); return nil })
	}
	w.noteClusterID()
	w.work.Wait()
	return errors.Join(ctx.Err(), w.err)
}

// spawn runs f beside others. It holds no slot while it waits for what it spawns itself.
func (w *zkWalk) spawn(ctx context.Context, f func() error) {
	w.work.Go(func() {
		if ctx.Err() != nil {
			return
		}
		if err := f(); err != nil {
			w.mu.Lock()
			defer w.mu.Unlock()
			if w.err == nil {
				w.err = err
			}
		}
	})
}

func (w *zkWalk) group(ctx context.Context, group string, named bool) error {
	base := "/consumers/" + group + "/offsets"
	topics, err := w.children(base)
	switch {
	case named && (errors.Is(err, zk.ErrNoNode) || err == nil && len(topics) == 0):
		return w.explainMissing(group)
	case errors.Is(err, zk.ErrNoNode):
		return nil // a group that only owned, or keeps its offsets in Kafka
	case err != nil:
		return err
	}
	for _, topic := range topics {
		partitions, err := w.children(base + "/" + topic)
		if errors.Is(err, zk.ErrNoNode) {
			continue // deleted meanwhile
		}
		if err != nil {
			return err
		}
		for _, p := range partitions {
			w.spawn(ctx, func() error { return w.offset(group, topic, p) })
		}
	}
	return nil
}

// A NotInZooKeeperError is an ErrNotFound for a group that has no offsets in the ZooKeeper of a Kafka.
type NotInZooKeeperError struct {
	Group string
	Known bool // ZooKeeper has other nodes of the group
}

func (e *NotInZooKeeperError) Error() string {
	if !e.Known {
		return fmt.Sprintf("group %s: there is no such group", safetext.Name(e.Group))
	}
	return fmt.Sprintf("group %s: %v there", safetext.Name(e.Group), ErrNotFound)
}

func (e *NotInZooKeeperError) Unwrap() error { return ErrNotFound }

// explainMissing returns why there are no offsets of a group, or of any if group is empty.
func (w *zkWalk) explainMissing(group string) error {
	known := false
	if group != "" {
		_, err := w.children("/consumers/" + group)
		if err != nil && !errors.Is(err, zk.ErrNoNode) {
			return err
		}
		known = err == nil
	}
	if err := w.checkChroot(); err != nil {
		return err
	}
	if group == "" {
		return fmt.Errorf("%s/consumers: %w", w.chroot, ErrNotFound)
	}
	return &NotInZooKeeperError{Group: group, Known: known}
}

// checkChroot fails if no Kafka uses the chroot.
func (w *zkWalk) checkChroot() error {
	topics, err := w.children("/brokers/topics")
	if err != nil && !errors.Is(err, zk.ErrNoNode) {
		return err
	}
	// A client that once came without the chroot has left empty directories behind.
	if len(topics) == 0 {
		here := cmp.Or(w.chroot, "/")
		if others := w.findKafkas(); len(others) > 0 {
			return fmt.Errorf("there is no Kafka at the path %s, so %w there; %s has one: end the address with that chroot", here, ErrNotFound, safetext.List(others, maxProblems))
		}
		if err != nil {
			return fmt.Errorf("there is no Kafka at the path %s, so %w there; use the brokers' zookeeper.connect, with its chroot", here, ErrNotFound)
		}
	}
	return nil
}

// maxChrootSearch bounds the nodes at which findKafkas looks.
const maxChrootSearch = 300

// findKafkas returns the chroots that have topics. It skips unreadable nodes, because it only serves for advice.
func (w *zkWalk) findKafkas() (chroots []string) {
	queue := []string{""}
	for i := 0; i < min(len(queue), maxChrootSearch); i++ {
		path := queue[i]
		names, _, _ := w.conn.Children(cmp.Or(path, "/"))
		slices.Sort(names)
		for _, name := range names {
			switch name {
			case "brokers":
				if topics, _, _ := w.conn.Children(path + "/brokers/topics"); len(topics) > 0 {
					chroots = append(chroots, cmp.Or(path, "/"))
				}
			case "consumers", "config", "zookeeper":
			default:
				queue = append(queue, path+"/"+name)
			}
		}
	}
	return chroots
}

func (w *zkWalk) offset(group, topic, partition string) error {
	path := "/consumers/" + group + "/offsets/" + topic + "/" + partition
	value, err := w.get(path)
	if errors.Is(err, zk.ErrNoNode) {
		return nil // deleted meanwhile
	}
	if err != nil || registry.IsEmptyOffset(registry.KV{Value: value}) {
		return err
	}
	l, err := zkLine(group, topic, partition, value)
	if err != nil {
		err = fmt.Errorf("ZooKeeper node %s: %w", w.chroot+path, err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if err != nil {
		w.out.Bad = append(w.out.Bad, err)
		return nil
	}
	l.Source = w.chroot + path
	w.out.Lines = append(w.out.Lines, l)
	return nil
}

// zkLine makes a line of a node. Its names are as they stand: ZooKeeper escapes nothing.
func zkLine(group, topic, partition string, value []byte) (Line, error) {
	l, err := ParsePath("/consumers/g/offsets/t/" + partition)
	if err != nil {
		return l, err
	}
	l.Group, l.Topic, l.Store = group, topic, registry.StorageRegistry
	if l.Offset, err = registry.ParseOffset(registry.KV{Value: value}); err != nil {
		return l, fmt.Errorf("%.40q is not an offset", value)
	}
	return l, l.check()
}

// topic reads how many partitions a topic has. A topic that is gone has none.
func (w *zkWalk) topic(topic string) error {
	value, err := w.get("/brokers/topics/" + topic)
	if errors.Is(err, zk.ErrNoNode) {
		return nil
	}
	if err != nil {
		return err
	}
	var rec struct {
		Partitions map[string][]int32 `json:"partitions"`
	}
	_ = json.Unmarshal(value, &rec) // the topic exists all the same, and the lines tell how many are needed
	w.mu.Lock()
	defer w.mu.Unlock()
	w.out.Partitions[topic] = int32(len(rec.Partitions))
	return nil
}

// noteRunning and noteClusterID do not fail, because their nodes only serve for advice.
func (w *zkWalk) noteRunning(group string) {
	if members, err := w.children("/consumers/" + group + "/ids"); len(members) > 0 || err != nil && !errors.Is(err, zk.ErrNoNode) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.out.Running = append(w.out.Running, group)
	}
}

func (w *zkWalk) noteClusterID() {
	var rec struct {
		ID string `json:"id"`
	}
	if value, err := w.get("/cluster/id"); err == nil && json.Unmarshal(value, &rec) == nil {
		w.out.ClusterID = rec.ID
	}
}

func (w *zkWalk) children(path string) (names []string, err error) {
	err = w.read(path, func() (err error) {
		names, _, err = w.conn.Children(w.chroot + path)
		return err
	})
	return names, err
}

func (w *zkWalk) get(path string) (value []byte, err error) {
	err = w.read(path, func() (err error) {
		value, _, err = w.conn.Get(w.chroot + path)
		return err
	})
	return value, err
}

// read takes a slot, and does it again on a new connection when one was lost.
func (w *zkWalk) read(path string, f func() error) (err error) {
	w.room <- struct{}{}
	defer func() { <-w.room }()
	for range zkTries {
		if err = f(); !errors.Is(err, zk.ErrConnectionClosed) && !errors.Is(err, zk.ErrSessionExpired) && !errors.Is(err, zk.ErrSessionMoved) {
			break
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nodes++
	if w.progress != nil {
		w.progress(w.nodes)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", safetext.Name(w.chroot+path), err)
	}
	return nil
}
