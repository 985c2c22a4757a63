package rebalance

import (
	"fmt"
	"hash/maphash"
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/registry"
)

// A Reader builds the snapshots of one group from its keys. It caches the parsed records and
// the results of filters, so each snapshot costs only as much as has changed. Snapshots share
// their maps and slices, which callers must not modify. A Reader is not safe for concurrent
// use.
type Reader struct {
	root   registry.Root
	group  registry.GroupPaths
	self   string
	allows func(*Filter, string) (bool, error) // matches a topic against a filter; ReadInTime swaps in a timed version

	ids      []registration
	topics   []*topicEntry
	byTopic  map[string]*topicEntry
	filters  map[filterID]*expansion
	statics  map[uint64][]*staticSubscription // by hash
	seed     maphash.Seed                     // for the hashes in statics
	wanted   map[string]int                   // how many static subscriptions and filters ask for each topic
	dirty    map[string]bool                  // topics whose record or subscribers have changed since listTopics
	target   *Target
	targeted int64 // mod-revision of the key that target was read from
	pauses   pauses

	members      []MemberInfo
	topology     Topology
	incarnations map[string]int64
}

// registration is one member's parsed key under /consumers/<group>/ids.
type registration struct {
	key      string
	modified int64
	usable   bool
	info     MemberInfo          // info.Subscription is not set if the member uses a topic filter
	static   *staticSubscription // either static or filter is set
	filter   *expansion
	streams  int32 // number of streams per topic, if filter is set
}

// staticSubscription is a subscription that names its topics. All members with the same
// subscription share one value, so they can be compared, and their topics counted, without
// visiting thousands of topics.
type staticSubscription struct {
	users   int
	hash    uint64
	streams map[string]int32
}

// topicEntry is one topic's key in etcd. Its partitions are parsed only when a member
// subscribes to the topic.
type topicEntry struct {
	kv         registry.KV
	name       string
	id         string
	read       bool
	partitions []registry.Partition // nil: the record cannot be read, or the topic is gone
}

type filterID struct {
	pattern, text   string
	excludeInternal bool
}

// expansion holds the existing topics that one filter selects. All members with that filter
// share it.
type expansion struct {
	users     int
	filter    *Filter // nil if the filter is unusable; it then selects nothing
	err       error   // why the filter is unusable
	asked     bool    // the filter has been applied to all known topics
	allowed   map[string]bool
	byStreams map[int32]map[string]int32 // the resulting subscriptions, by number of streams
}

// NewReader returns a reader for the consumer with id self, or for an observer if
// self is empty.
func NewReader(root registry.Root, group registry.GroupPaths, self string) *Reader {
	return &Reader{root: root, group: group, self: self, allows: (*Filter).Allows, byTopic: map[string]*topicEntry{}, filters: map[filterID]*expansion{},
		statics: map[uint64][]*staticSubscription{}, seed: maphash.MakeSeed(), wanted: map[string]int{}, dirty: map[string]bool{}, topology: Topology{}, incarnations: map[string]int64{}}
}

// Read builds a Snapshot from etcd keys: ids are the group's registrations, topics the topics'
// records, and target the stored sticky assignment, or nil if there is none. The keys must be
// from one revision and in byte order, as a [registry.View] returns them. The snapshot has only
// the topics that some member subscribes to, by name or by filter.
//
// Read skips a record that it cannot use, so that one bad record does not stop the group. It
// returns an error that names the record's key, and does not repeat the error in later calls.
// An unusable filter selects no topic.
func (r *Reader) Read(revision int64, ids, topics []registry.KV, target *registry.KV) (Snapshot, []error) {
	var errs []error
	came, went := r.readTopics(topics)
	registered, changed := r.readIDs(ids, &errs)
	// A created or deleted topic can change what the topic filters select, and so the members'
	// subscriptions and the snapshot's topics.
	expanded := r.expand(came, went, &errs)
	if changed || expanded {
		r.listMembers()
	}
	r.listTopics(&errs)
	s := Snapshot{Revision: revision, Members: r.members, Topology: r.topology, Incarnations: r.incarnations, Registered: registered}
	if target == nil {
		r.target, r.targeted = nil, 0
		return s, errs
	}
	if target.ModRevision != r.targeted {
		var err error
		r.targeted = target.ModRevision
		if r.target, err = ReadTarget(*target); err != nil {
			r.target = nil
			errs = append(errs, err)
		}
	}
	s.Target, s.TargetRecord = r.target, r.targeted
	return s, errs
}

// pauses is the parsed key of the pauses, with the partitions that it stops in topology.
type pauses struct {
	modified int64
	record   placement.Record
	topology Topology
	paused   map[registry.Partition]bool
}

// ReadPauses adds the paused partitions to s, the latest result of Read. kv is the key
// [registry.GroupPaths.Paused] at the same revision, or nil if it does not exist. A record that cannot
// be parsed pauses nothing; ReadPauses returns its error once.
func (r *Reader) ReadPauses(s *Snapshot, kv *registry.KV) (err error) {
	if kv == nil {
		r.pauses = pauses{}
		return nil
	}
	c := &r.pauses
	if kv.ModRevision != c.modified {
		*c = pauses{modified: kv.ModRevision}
		c.record, err = placement.Parse(kv)
	}
	if len(c.record.Pauses) > 0 && !sameMap(c.topology, r.topology) {
		c.topology, c.paused = r.topology, map[registry.Partition]bool{}
		for topic, partitions := range r.topology {
			for _, p := range partitions {
				if c.record.PauseOf(p, r.byTopic[topic].id) != nil {
					c.paused[p] = true
				}
			}
		}
	}
	s.Paused, s.PausedRecord = c.paused, c.modified
	return err
}

// readIDs updates the cached registrations from their keys. It returns the mod-revision of the
// registration of r.self, and whether any registration has changed.
func (r *Reader) readIDs(kvs []registry.KV, errs *[]error) (registered int64, changed bool) {
	selfKey := ""
	if r.self != "" {
		selfKey = r.group.ID(r.self)
	}
	old := r.ids
	next := make([]registration, 0, len(kvs))
	var replaced []registration
	for _, kv := range kvs {
		if kv.Key == selfKey {
			registered = kv.ModRevision
		}
		for len(old) > 0 && old[0].key < kv.Key {
			r.release(old[0])
			changed, old = true, old[1:]
		}
		if len(old) > 0 && old[0].key == kv.Key {
			if old[0].modified == kv.ModRevision {
				next, old = append(next, old[0]), old[1:]
				continue
			}
			replaced = append(replaced, old[0])
			old = old[1:]
		}
		reg, err := r.parse(kv)
		if err != nil {
			*errs = append(*errs, err)
		}
		changed = true
		next = append(next, reg)
	}
	for _, reg := range old {
		r.release(reg)
		changed = true
	}
	for _, reg := range replaced { // last, so that a cached subscription that the new version also uses survives
		r.release(reg)
	}
	r.ids = next
	return registered, changed
}

// parse reads one member's registration, and takes a reference to the cached subscription or
// topic filter that it uses.
func (r *Reader) parse(kv registry.KV) (registration, error) {
	reg := registration{key: kv.Key, modified: kv.ModRevision}
	id, err := r.group.ParseID(kv.Key)
	if err != nil {
		return reg, err
	}
	if kv.Lease == 0 {
		// Without a lease the registration would never expire, and the process that wrote it may be
		// long gone.
		return reg, fmt.Errorf("registration %s has no lease: the members ignore it; delete it", kv.Key)
	}
	rec, err := registry.ParseConsumer(kv)
	if err != nil {
		return reg, err
	}
	reg.usable = true
	reg.info = MemberInfo{ID: id, Strategies: rec.Strategy, Drained: rec.Drained != nil, Stopping: rec.Stopping}
	if rec.Pattern != registry.PatternWhiteList && rec.Pattern != registry.PatternBlackList {
		// A pattern other than white list or black list means that the subscription names its
		// topics, as in Kafka 0.8.2.
		reg.static = r.share(rec.Subscription)
		reg.info.Subscription = reg.static.streams
		return reg, nil
	}
	if len(rec.Subscription) != 1 {
		return reg, fmt.Errorf("consumer record %s: %w: %d filters, want 1; it subscribes to nothing", kv.Key, registry.ErrRecord, len(rec.Subscription))
	}
	for text, streams := range rec.Subscription {
		fid := filterID{rec.Pattern, text, rec.ExcludesInternal()}
		reg.info.Filter = fmt.Sprintf("%s %s, internal excluded %v, %d streams", fid.pattern, fid.text, fid.excludeInternal, streams)
		reg.streams = streams
		reg.filter = r.filters[fid]
		if reg.filter == nil {
			reg.filter = &expansion{allowed: map[string]bool{}, byStreams: map[int32]map[string]int32{}}
			reg.filter.filter, reg.filter.err = ParseFilter(fid.pattern, fid.text, fid.excludeInternal)
			r.filters[fid] = reg.filter
		}
	}
	reg.filter.users++
	if err := reg.filter.err; err != nil {
		return reg, fmt.Errorf("consumer record %s subscribes to nothing: %w", kv.Key, err)
	}
	return reg, nil
}

// release drops a registration's reference to its cached subscription or topic filter.
func (r *Reader) release(reg registration) {
	switch {
	case reg.filter != nil:
		reg.filter.users--
	case reg.static != nil:
		x := reg.static
		x.users--
		if x.users > 0 {
			return
		}
		for topic := range x.streams {
			r.want(topic, -1)
		}
		r.statics[x.hash] = slices.DeleteFunc(r.statics[x.hash], func(y *staticSubscription) bool { return x == y })
		if len(r.statics[x.hash]) == 0 {
			delete(r.statics, x.hash)
		}
	}
}

// share returns the cached copy of a subscription, adding one if there is none, and increments
// its reference count.
func (r *Reader) share(streams map[string]int32) *staticSubscription {
	hash := hashSubscription(streams, r.seed)
	for _, x := range r.statics[hash] {
		if maps.Equal(x.streams, streams) {
			x.users++
			return x
		}
	}
	x := &staticSubscription{users: 1, hash: hash, streams: streams}
	r.statics[hash] = append(r.statics[hash], x)
	for topic := range streams {
		r.want(topic, 1)
	}
	return x
}

func (r *Reader) want(topic string, n int) {
	before := r.wanted[topic]
	r.wanted[topic] += n
	if r.wanted[topic] == 0 {
		delete(r.wanted, topic)
	}
	if before == 0 || before+n == 0 {
		r.dirty[topic] = true
	}
}

// readTopics updates the list of topics, and returns the names that were added and removed.
func (r *Reader) readTopics(kvs []registry.KV) (came, went []string) {
	old := r.topics
	prefix := len(r.root.Topics())
	var next []*topicEntry // nil until the first change
	i := 0
	change := func() {
		if next == nil {
			next = append(make([]*topicEntry, 0, len(old)+1), old[:i]...)
		}
	}
	drop := func() {
		change()
		delete(r.byTopic, old[i].name)
		r.dirty[old[i].name] = true
		i++
	}
	same := func(kv *registry.KV) bool {
		if i == len(old) || old[i].kv.Key != kv.Key || old[i].kv.ModRevision != kv.ModRevision {
			return false
		}
		if next != nil {
			next = append(next, old[i])
		}
		i++
		return true
	}
	for k := range kvs {
		kv := &kvs[k]
		if same(kv) || len(kv.Key) <= prefix || strings.IndexByte(kv.Key[prefix:], '/') >= 0 {
			continue // unchanged, or a key below a topic
		}
		for i < len(old) && old[i].kv.Key < kv.Key {
			went = append(went, old[i].name)
			drop()
		}
		if same(kv) {
			continue
		}
		e := &topicEntry{kv: *kv}
		var err error
		if e.name, err = registry.UnescapeName(kv.Key[prefix:]); err != nil {
			e.name = kv.Key // nobody can subscribe to this name
		}
		if i < len(old) && old[i].kv.Key == kv.Key {
			if r.isShareState(old[i]) != r.isShareState(e) { // filters must decide again
				came, went = append(came, e.name), append(went, e.name)
			}
			drop()
		} else {
			change()
			came = append(came, e.name)
		}
		r.byTopic[e.name], r.dirty[e.name] = e, true
		next = append(next, e)
	}
	for i < len(old) {
		went = append(went, old[i].name)
		drop()
	}
	if next != nil {
		r.topics = next
	}
	return came, went
}

// expand updates which topics each filter selects, given the names of the topics that were
// created (came) and deleted (went). It reports whether any member's subscription has changed
// as a result.
func (r *Reader) expand(came, went []string, errs *[]error) (changed bool) {
	for id, x := range r.filters {
		var err error
		before := len(x.byStreams)
		switch {
		case x.users == 0:
			r.allowNothing(x)
			delete(r.filters, id)
			continue
		case x.filter == nil:
		case x.asked:
			for _, name := range went {
				if x.allowed[name] {
					delete(x.allowed, name)
					r.want(name, -1)
					clear(x.byStreams)
				}
			}
			err = r.ask(x, came)
		default:
			x.asked = true
			names := make([]string, len(r.topics))
			for i, t := range r.topics {
				names[i] = t.name
			}
			err = r.ask(x, names)
		}
		if err != nil {
			// A match has timed out, so treat the filter as selecting nothing. Members on equally
			// fast machines time out alike. If they do not, they compute different assignments, which
			// causes extra moves but never gives a partition two owners.
			x.filter, x.err = nil, err
			r.allowNothing(x)
			*errs = append(*errs, fmt.Errorf("%s %s subscribes to nothing: %w", id.pattern, id.text, err))
		}
		changed = changed || len(x.byStreams) < before
	}
	return changed
}

// ask matches new topic names against x's filter, and adds those that it selects to x.
func (r *Reader) ask(x *expansion, names []string) error {
	for _, name := range names {
		if x.filter.excludeInternal && r.isShareState(r.byTopic[name]) {
			continue
		}
		yes, err := r.allows(x.filter, name)
		if err != nil {
			return err
		}
		if yes {
			x.allowed[name] = true
			r.want(name, 1)
			clear(x.byStreams)
		}
	}
	return nil
}

// isShareState reports whether e is the internal topic of share groups. A Filter cannot tell,
// because an ordinary topic from an earlier version may have its name.
func (r *Reader) isShareState(e *topicEntry) bool {
	if e.name != registry.ShareStateTopic {
		return false
	}
	_, rec, _, err := r.root.ParseTopic(e.kv)
	return err == nil && registry.IsInternal(e.name, rec.ID())
}

func (r *Reader) allowNothing(x *expansion) {
	for name := range x.allowed {
		r.want(name, -1)
	}
	clear(x.allowed)
	clear(x.byStreams)
}

// of returns the subscription of a member with this filter and the given number of streams.
func (x *expansion) of(streams int32) map[string]int32 {
	sub := x.byStreams[streams]
	if sub == nil {
		sub = make(map[string]int32, len(x.allowed))
		for topic := range x.allowed {
			sub[topic] = streams
		}
		x.byStreams[streams] = sub
	}
	return sub
}

func (r *Reader) listMembers() {
	list := make([]MemberInfo, 0, len(r.ids))
	for _, reg := range r.ids {
		if !reg.usable {
			continue
		}
		if reg.filter != nil {
			reg.info.Subscription = reg.filter.of(reg.streams)
		}
		list = append(list, reg.info)
	}
	// Keys are escaped, so their order may differ from that of the ids.
	slices.SortFunc(list, func(a, b MemberInfo) int { return strings.Compare(a.ID, b.ID) })
	r.members = list
}

// listTopics updates the maps that give each subscribed topic's partitions and create revision.
// It copies the maps before the first change, because earlier snapshots share them.
func (r *Reader) listTopics(errs *[]error) {
	fresh := false
	change := func() {
		if !fresh {
			fresh, r.topology, r.incarnations = true, maps.Clone(r.topology), maps.Clone(r.incarnations)
		}
	}
	for topic := range r.dirty {
		was, listed := r.topology[topic]
		e := r.byTopic[topic]
		if e == nil || r.wanted[topic] == 0 || !r.readTopic(e, errs) {
			if listed {
				change()
				delete(r.topology, topic)
				delete(r.incarnations, topic)
			}
			continue
		}
		if !listed || r.incarnations[topic] != e.kv.CreateRevision || !slices.Equal(was, e.partitions) {
			change()
			r.topology[topic], r.incarnations[topic] = e.partitions, e.kv.CreateRevision
		}
	}
	clear(r.dirty)
}

// readTopic parses a topic's record on first use, and reports whether it is valid. A topic that
// Kafka no longer has counts as missing.
func (r *Reader) readTopic(e *topicEntry, errs *[]error) bool {
	if e.read {
		return e.partitions != nil
	}
	e.read = true
	name, rec, ok, err := r.root.ParseTopic(e.kv)
	switch {
	case err != nil:
		*errs = append(*errs, err)
	case ok && rec.Gone == "":
		e.partitions, e.id = rec.List(name), rec.TopicID
	}
	e.kv.Value = nil // free the memory
	return e.partitions != nil
}

// ReadSnapshot is like [Reader.Read] without a stored sticky assignment, for callers that need
// only one snapshot.
func ReadSnapshot(root registry.Root, group registry.GroupPaths, self string, revision int64, ids, topics []registry.KV) (Snapshot, []error) {
	return NewReader(root, group, self).Read(revision, ids, topics, nil)
}
