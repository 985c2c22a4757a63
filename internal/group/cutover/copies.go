package cutover

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

const (
	// A command waits for copyWait until offsets have been copied to Kafka, plus copyWaitEach for each group.
	copyWait, copyWaitEach = 15 * time.Second, 20 * time.Millisecond
	// rescueWait is how long one call of ReadToStart waits for the daemons to compare a group's offsets with Kafka's.
	rescueWait = 2 * time.Second
	// maxNamed is the largest number of groups that a request to copy offsets lists. With more groups, the request asks for all groups.
	maxNamed = 100
)

// MaxTopics and MaxFilters are the most topics, and the most white lists and black lists, that the copier remembers for one group.
const MaxTopics, MaxFilters = 2000, 20

// Copies is the state that the copier, the daemon that copies offsets to Kafka, stores for one group; see package
// copier. It is stored apart from the cut-over Record for two reasons. Each write to the Record fails the offset commits
// that are conditional on the Record's revision, and earlier releases drop the fields of a Record that they do not know.
type Copies struct {
	Version int32 `json:"version"`
	// Revision is the etcd revision up to which the group's offset keys have been copied to Kafka.
	Revision int64 `json:"revision,omitempty,string"`
	// Seen is the etcd revision of the newest write to any of the group's offset keys, and Keys is the number of
	// these keys. When Seen changes, the cut-over's coordinator writes the group's offsets back to the old ZooKeeper.
	Seen int64 `json:"seen,omitempty,string"`
	Keys int   `json:"keys,omitempty"`
	// Deleted means that offset keys were deleted, and that Kafka may still have their copies.
	Deleted bool `json:"deleted,omitempty"`
	// Withdrawn means that the group's copies were removed from Kafka after the group returned to the old ZooKeeper.
	Withdrawn bool `json:"withdrawn,omitempty"`
	// Outdated is an etcd revision. Offset keys that were last written at or before it are older than the commits of Kafka's own clients.
	Outdated int64 `json:"outdated,omitempty,string"`

	// Problem says why the group's offsets are not being copied to Kafka. Passing means that the failure may end within seconds.
	Problem string `json:"problem,omitempty"`
	Passing bool   `json:"passing,omitempty"`
	// ProblemSince is the etcd revision since which the group has had a Problem without a break. It tells one failure from a later one.
	ProblemSince int64 `json:"problem_since,omitempty,string"`
	// MayExpire means that Kafka has accepted the copies only as ordinary commits, which expire after Kafka's offset retention.
	MayExpire bool `json:"may_expire,omitempty"`

	// Inspected means that the copier has compared the group's offsets with Kafka's. The fields below are from the latest comparison.
	Inspected bool `json:"inspected,omitempty"`
	AtKafka   bool `json:"at_kafka,omitempty"` // the group's last consumers were Kafka's own clients
	Ahead     bool `json:"ahead,omitempty"`    // Kafka's own clients have committed larger offsets than the registry has
	// Behind means that the group rests, and that Kafka's own clients have left smaller offsets than the registry has.
	Behind bool `json:"behind,omitempty"`
	// Answered is the etcd revision of the group's newest key in wanted/ after which the copier has compared the group's offsets with
	// Kafka's. It is zero unless AtKafka is set. A consumer that may not write a Request waits for Answered; see ReadToStart.
	Answered int64 `json:"answered,omitempty,string"`
	// Doubts lists the partitions in which a consumer that started at Kafka now might skip records.
	Doubts Findings   `json:"doubts,omitzero"`
	Moves  []Handover `json:"moves,omitempty"`
	// Empty lists the partitions that have neither records nor an offset. The group may skip their first records at its next start.
	Empty Findings `json:"empty,omitzero"`
	// Subscribed means that the copier has seen the subscriptions of the group's members at Muster, so that Filters is known.
	Subscribed bool `json:"subscribed,omitempty"`
	// Filters has the white lists and black lists of the group's last members at Muster. These lists also select topics that are created later.
	Filters []TopicFilter `json:"filters,omitempty"`
	// Named lists, sorted, the topics to which the group's last members subscribed by name, and in which the group has no offsets.
	Named []string `json:"named,omitempty"`
	// Topics has the topics in which the group has offsets, those in Named, those that its filters select,
	// and the topics whose deletion has removed its offsets.
	Topics map[string]KnownTopic `json:"topics,omitempty"`
	// Untracked means that the group has had more than MaxTopics topics or MaxFilters filters, so that Topics or Filters has been incomplete.
	Untracked bool `json:"untracked,omitempty"`
	// Namesake means that another group in Kafka may have the same name: this group began at Muster, and
	// Kafka has had offsets under its name that Muster did not write.
	Namesake bool `json:"namesake,omitempty"`
	// OnlyHolder means that the group has been held in phase registry, and that no other member has been seen in Kafka.
	// That the group has had members there then does not show that a consumer has run at Kafka.
	OnlyHolder bool `json:"only_holder,omitempty"`
	// Shared means that Kafka's own clients use the same group name, but read only topics that this group does not read.
	Shared  bool `json:"shared,omitempty"`
	Lasting bool `json:"lasting,omitempty"` // Kafka has offsets of the group that do not expire
	// PlainMarks means that some of the group's lasting offsets in Kafka have a mark that is not encoded in Base64, as
	// earlier releases wrote it. The mark is the text in an offset's metadata that shows that Muster has written the offset.
	PlainMarks bool    `json:"plain_marks,omitempty"`
	Reading    Reading `json:"reading,omitzero"`
	// RestingSince is when the group last had members or committed an offset, to within a minute. It is zero while the group has members.
	RestingSince  time.Time `json:"resting_since,omitzero"`
	LongestRestMs int64     `json:"longest_rest_ms,omitempty"` // the longest finished period without members or commits

	// Saved is a backup of the group's offsets in Kafka, kept while "muster cutover recommit" deletes the
	// group in Kafka and creates it again. It also has the offsets that Kafka has expired, until they are committed again.
	Saved []SavedOffset `json:"saved,omitempty"`
}

// A TopicFilter is a white list or a black list of topics, as a member's registration has it.
type TopicFilter struct {
	Pattern         string `json:"pattern"`
	Text            string `json:"text"`
	ExcludeInternal bool   `json:"exclude_internal,omitempty"`
}

// A KnownTopic is one of a group's topics, as the copier last saw it in Kafka.
type KnownTopic struct {
	ID         string `json:"id,omitempty"`
	Partitions int    `json:"partitions,omitempty"`
	Deleted    bool   `json:"deleted,omitempty"` // the topic or its only offsets were deleted, and the group has had no offsets in it since
	// NoOffsets means that the group has no offsets in the topic, and that only a filter or Copies.Named selects the topic.
	NoOffsets bool `json:"no_offsets,omitempty"`
	// NoKeys means that the registry has no offset of the group in the topic. Kafka may have some.
	NoKeys bool `json:"no_keys,omitempty"`
}

// GetsCopies reports whether the daemons copy a group's offsets to Kafka. They do if Muster has taken the group,
// or if the group has offsets at Muster and the old ZooKeeper does not have the group. If "muster cutover
// ignore" matches a group that was never taken, GetsCopies is true only if the copying has already begun.
func (e Estate) GetsCopies(group string) bool {
	rec, recorded := e.Records[group]
	switch {
	case rec.State == Here:
		return true
	case !e.Counted, e.Pending[group]:
		return false
	case recorded: // the group returned to the old ZooKeeper, and its offsets were imported afterwards
		return rec.State == There && !e.Active() && !e.Ignored.Match(group)
	}
	return !e.Ignored.Match(group) || e.Copies[group].Inspected
}

// BeganAtMuster reports whether a group's offsets originate at Muster, which means that no take has brought any from the old ZooKeeper.
func (e Estate) BeganAtMuster(group string) bool {
	rec := e.Records[group]
	return rec.State != Here || rec.New || rec.Adopted
}

// EstateIn decodes a part of the cut-over's state from a snapshot: only the keys that GetsCopies needs for the given groups.
func (p Paths) EstateIn(s registry.Snapshot, prefix int, groups ...string) Estate {
	return p.Parse(append(p.keysForCopies(s, prefix, groups...), s.WithPrefix(p.Dir(DirIgnored))...))
}

// keysForCopies returns the keys that GetsCopies needs for the given groups, without the patterns of "muster cutover ignore".
func (p Paths) keysForCopies(s registry.Snapshot, prefix int, groups ...string) []registry.KV {
	kvs, keys := slices.Clone(s.WithPrefix(p.Sources())), []string{p.Census()}
	for _, group := range groups {
		keys = append(keys, p.Record(group), p.Pending(group), p.Copies(group))
	}
	for _, key := range keys {
		if kv, exists := s.Get(prefix, key); exists {
			kvs = append(kvs, kv)
		}
	}
	return kvs
}

// A SavedOffset is the backup of one offset that a group has in Kafka; see Copies.Saved.
type SavedOffset struct {
	Topic     string `json:"t"`
	Partition int32  `json:"p"`
	Offset    int64  `json:"o"`
	Metadata  string `json:"m,omitempty"`
	// Epoch is the offset's leader epoch in the topic with the id TopicID. There is none without that id.
	Epoch   int32     `json:"e,omitempty"`
	TopicID uuid.UUID `json:"id,omitzero"`
}

// ParseCopies decodes the copier's stored state for a group. If the key is missing or unreadable, it
// returns the zero Copies, so that all of the group's offsets are copied to Kafka again.
func ParseCopies(kv registry.KV) (c Copies) {
	if json.Unmarshal(kv.Value, &c) != nil {
		return Copies{}
	}
	if c.Seen > kv.ModRevision { // etcd was restored from a backup, so the stored revisions are no longer valid
		c.Revision, c.Seen, c.Keys, c.Outdated = 0, 0, 0, 0
	}
	if c.Answered > kv.ModRevision { // for the same reason
		c.Answered = 0
	}
	return c
}

var errNoCopier = errors.New("the daemons have not answered")

// AskCopier asks the daemon that copies offsets to Kafka to carry out an action, and waits at most limit
// for the answer. The action applies to the named groups, or to all groups if none is named.
func AskCopier(ctx context.Context, st registry.Store, root registry.Root, limit time.Duration, action string, groups ...string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, errNoCopier)
	defer cancel()
	return withSession(ctx, st, func(session *registry.Session) error {
		key := In(root).ofGroup(DirRecopy, strconv.FormatInt(int64(session.Lease()), 16))
		if err := (Request{Action: action, Groups: groups}).send(ctx, st, session, key); err != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
		return nil
	})
}

// ReadCurrentCopies is ReadCopies for a tool. It returns the zero Copies if the daemons do not copy
// the group's offsets now, or if the user may not read the keys.
func ReadCurrentCopies(ctx context.Context, st registry.Store, root registry.Root, group string) (Copies, error) {
	e, err := ReadDetails(ctx, st, root, group)
	if err != nil || !e.GetsCopies(group) {
		return Copies{}, err
	}
	return e.Copies[group], nil
}

// errUnchecked means that a consumer must not start yet, and should call ReadToStart again.
var errUnchecked = errors.New("its last consumers ran at Kafka, and the daemons have not compared its offsets with Kafka's")

// ReadToStart reads the state of the cut-over for a group whose consumer is about to read its offsets; see ReadGroup. If the group last
// ran at Kafka, its offsets in the registry may be wrong: retention may have deleted the records at these offsets, or the group may
// have been rewound at Kafka. ReadToStart then asks the daemons to replace such offsets with Kafka's.
//
// ReadToStart fails if the daemons have not answered within rescueWait. The consumer must then call
// ReadToStart again, because a start at the registry's offsets could skip records. It also fails for a user
// that may not read the state of the cut-over, while a daemon has --zookeeper-from.
func ReadToStart(ctx context.Context, st registry.Store, root registry.Root, group string) (*Group, error) {
	side, begun, err := readGroup(ctx, st, root, group)
	if errors.Is(err, registry.ErrPermission) {
		return nil, checkUnannounced(ctx, st, root, group)
	}
	if !begun || side.Facts(group).InZooKeeper {
		return side, err
	}
	if c, err := ReadCopies(ctx, st, root, group); err != nil || !c.AtKafka {
		return side, err
	}
	if e, err := ReadDetails(ctx, st, root, group); err != nil || !e.GetsCopies(group) {
		return side, err
	}
	err = AskCopier(ctx, st, root, rescueWait, ActionCopy, group)
	if errors.Is(err, registry.ErrPermission) {
		err = askCopierAsWorker(ctx, st, root, group, side == nil)
	}
	if err != nil {
		return side, fmt.Errorf("group %s must wait: %w: %v", safetext.Name(group), errUnchecked, err)
	}
	return side, nil
}

// askCopierAsWorker asks the copier to compare a group's offsets with Kafka's, and waits at most rescueWait for the answer. A worker's
// profile may not write a Request, but it may write the group's key in wanted/. The cut-over's coordinator deletes that key. If
// uncoordinated is set, the cluster has no such coordinator, and askCopierAsWorker deletes the key itself.
func askCopierAsWorker(ctx context.Context, st registry.Store, root registry.Root, group string, uncoordinated bool) error {
	key := In(root).Wanted(group)
	limited, cancel := context.WithTimeout(ctx, rescueWait)
	defer cancel()
	asked, err := st.Txn(limited, registry.Txn{Then: []registry.Op{registry.Put(key, nil, 0)}})
	// A member that may not write even this key can still wait: its registration makes the copier clear AtKafka.
	mayAsk := !errors.Is(err, registry.ErrPermission)
	if err != nil && mayAsk {
		return err
	}
	if mayAsk && uncoordinated {
		// The copier has seen the write even if the key is gone. If the deletion fails, an empty key remains, which does no harm.
		_ = WriteAll(ctx, st, []registry.Op{IfUnchanged(registry.Delete(key), asked.Revision)})
	}
	for {
		c, err := ReadCopies(limited, st, root, group)
		answered := mayAsk && c.Answered >= asked.Revision
		switch {
		case err != nil:
			return err
		case answered, !c.AtKafka:
			return nil
		case !pause.Sleep(limited, 2*pollEvery):
			return errNoCopier
		}
	}
}

// ReadCopies reads the copier's stored state for a group. It returns the zero Copies if the group has no such state.
func ReadCopies(ctx context.Context, st registry.Store, root registry.Root, group string) (Copies, error) {
	kv, _, err := registry.GetKey(ctx, st, In(root).Copies(group))
	if err != nil {
		return Copies{}, fmt.Errorf("read whether group %s has last run at Kafka: %w", safetext.Name(group), err)
	}
	return ParseCopies(*cmp.Or(kv, &registry.KV{})), nil
}

// Recopy asks the daemons to copy the offsets of the named groups to Kafka now, or of all groups if none is named. It returns
// the state of the copying for each group whose offsets are copied. With an error, the returned states may be out of date.
func Recopy(ctx context.Context, st registry.Store, root registry.Root, groups ...string) (map[string]Copies, error) {
	copies, counted, err := readStates(ctx, st, root, groups)
	if mayFindMore := counted && len(groups) == 0; err != nil || (len(copies) == 0 && !mayFindMore) {
		return nil, err
	}
	limit := copyWait + time.Duration(len(copies))*copyWaitEach
	named := groups
	if len(named) > maxNamed {
		named = nil
	}
	for began := time.Now(); ; {
		if err := AskCopier(ctx, st, root, limit, ActionCopy, named...); err != nil {
			return copies, err
		}
		copies, _, err = readStates(ctx, st, root, groups)
		passing := slices.ContainsFunc(slices.Collect(maps.Values(copies)), func(c Copies) bool { return c.Passing })
		if !passing || time.Since(began) >= copyWait || !pause.Sleep(ctx, time.Second) {
			return copies, err
		}
	}
}

// readStates reads the state of the copying for the named groups, or for all groups if none is named. counted reports whether a
// daemon has listed the groups of the old ZooKeeper. Until a daemon has, only the offsets of taken groups are copied to Kafka.
func readStates(ctx context.Context, st registry.Store, root registry.Root, groups []string) (_ map[string]Copies, counted bool, err error) {
	var e Estate
	if len(groups) == 1 {
		e, err = ReadDetails(ctx, st, root, groups[0])
	} else {
		e, err = ReadVisible(ctx, st, root)
	}
	if len(groups) == 0 {
		groups = slices.AppendSeq(slices.Collect(maps.Keys(e.Records)), maps.Keys(e.Copies))
	}
	copies := map[string]Copies{}
	for _, name := range groups {
		if e.GetsCopies(name) {
			copies[name] = e.Copies[name]
		}
	}
	return copies, e.Counted, err
}

// HasHiddenCopies reports whether Kafka has copies of a group's offsets that Kafka's tools show, while
// Muster's tools report no offsets in Kafka. It reports false if etcd fails, because the answer only adds a hint to a command's output.
func HasHiddenCopies(ctx context.Context, st registry.Store, root registry.Root, group string) bool {
	res, err := st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Get(In(root).Copies(group)), registry.Get(root.Group(group).Migration())}})
	if err != nil || len(res.Items[0].KVs) == 0 || len(res.Items[1].KVs) > 0 {
		return false
	}
	c := ParseCopies(res.Items[0].KVs[0])
	return c.Lasting && !c.Withdrawn
}

// AwaitCopies waits until Kafka has copies of the offsets that a command has just changed. The change itself
// has succeeded, so the error is only a warning for the operator.
func AwaitCopies(ctx context.Context, st registry.Store, root registry.Root, groups ...string) error {
	if len(groups) == 0 {
		return nil
	}
	copies, err := Recopy(ctx, st, root, groups...)
	var failed []string
	var problem string
	for _, name := range slices.Sorted(maps.Keys(copies)) {
		if err != nil || copies[name].Problem != "" {
			failed, problem = append(failed, name), cmp.Or(problem, copies[name].Problem)
		}
	}
	if len(failed) == 0 {
		return err
	}
	return fmt.Errorf("the offsets of group %s are not copied to Kafka yet, so start no consumer there: %s; see: muster cutover status",
		safetext.List(failed, 3), cmp.Or(problem, fmt.Sprint(err)))
}
