package registry

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
)

// ErrInternalTopic means that a topic cannot be deleted because Kafka keeps its own state in
// it.
var ErrInternalTopic = errors.New("an internal topic cannot be deleted")

// TopicDeletion is the value of /admin/delete_topics/<topic>, for example
//
//	{"version":1,"topic_id":"5f8a…","keep_offsets":false}
//
// The key marks a topic whose deletion is requested or under way. An empty value, as Kafka
// 0.8.2 or an operator writes it, also makes a daemon delete the topic.
type TopicDeletion struct {
	Version     int32  `json:"version"`
	TopicID     string `json:"topic_id"`
	KeepOffsets bool   `json:"keep_offsets"`
}

// ParseDeletion parses a key /admin/delete_topics/<topic>, which marks a topic for deletion,
// and returns the topic's name and the key's value.
func (r Root) ParseDeletion(kv KV) (topic string, rec TopicDeletion, err error) {
	p := r.Locate(kv.Key)
	topic = p.Topic
	switch {
	case p.Problem != nil:
		return "", rec, p.Problem
	case p.Kind != KindDeletion || topic == "":
		return "", rec, fmt.Errorf("deletion key %s: %w: it names no topic", kv.Key, ErrRecord)
	}
	if text := bytes.TrimSpace(kv.Value); len(text) == 0 || string(text) == `""` {
		return topic, rec, nil
	}
	return topic, rec, decode(kv, &rec)
}

// DeleteOptions configures [DeleteTopic].
type DeleteOptions struct {
	// KeepOffsets keeps the topic's offset keys in all groups. They then apply to a later topic
	// of the same name. The daemons delete the offsets in __consumer_offsets all the same.
	KeepOffsets bool

	// If, unless nil, is called with the topic's record before the deletion begins. If it
	// returns an error, DeleteTopic returns that error and deletes nothing.
	If func(TopicRecord) error
}

// A Deletion counts what a call has deleted. If several calls delete one topic at the same
// time, each counts only its own part.
type Deletion struct {
	Topic      string
	TopicID    string // "" if it had none
	Partitions int
	Groups     int // groups that had owner keys or offsets for the topic
	Owners     int64
	Offsets    int64
	// OffsetsKept is set if the offsets were not deleted.
	OffsetsKept bool
	// Resumed is set if another call had begun the deletion.
	Resumed bool
}

// DeleteTopic deletes a topic with its partition states, per-broker partition counts and
// settings, and its owner keys, reset requests and offsets in all groups. The daemons remove
// its logs when they see that it is gone. The error wraps [ErrNoTopic] if the topic neither
// exists nor is being deleted. It wraps [ErrInKafka] for a topic that is mirrored from Kafka and is
// not gone, because the daemons would mirror it again, without its offsets.
//
// One transaction deletes the topic's record and writes a marker, the key
// /admin/delete_topics/<topic>. From then on nobody can claim the topic's partitions or create
// a topic of that name. DeleteTopic then deletes the owner keys, so that no commit can follow,
// then the offsets, and finally the other keys with the marker. Every step is conditional on
// the marker, so a delayed step cannot harm a newer topic. After a failure the call can be
// repeated, or a daemon finishes the deletion.
//
// A store that has reached its quota refuses to write the marker. The record is then deleted
// last, and only another call can finish an interrupted deletion.
func DeleteTopic(ctx context.Context, st Store, root Root, topic string, o DeleteOptions) (Deletion, error) {
	w := &deletion{st: st, root: root}
	d, err := deleteTopic(ctx, w, topic, o)
	switch {
	case err != nil && w.marked:
		return d, fmt.Errorf("delete topic %s: its record is deleted, but other keys remain: %w (a daemon finishes the deletion; or try again)", excerpt([]byte(topic)), err)
	case err != nil:
		return d, fmt.Errorf("delete topic %s: %w", excerpt([]byte(topic)), err)
	}
	return d, nil
}

// FinishDeletion deletes a topic that has a deletion marker, the key
// /admin/delete_topics/<topic>, as [DeleteTopic] does. The error wraps [ErrNoTopic] if there
// is no marker. It also deletes the topic's record, which still exists if Kafka 0.8.2 or an
// operator wrote the marker.
func FinishDeletion(ctx context.Context, st Store, root Root, topic string) (Deletion, error) {
	d, err := deleteTopic(ctx, &deletion{st: st, root: root, marked: true}, topic, DeleteOptions{})
	if err != nil {
		return d, fmt.Errorf("finish the deletion of topic %s: %w", excerpt([]byte(topic)), err)
	}
	return d, nil
}

func deleteTopic(ctx context.Context, w *deletion, topic string, o DeleteOptions) (Deletion, error) {
	if InternalTopic(topic) {
		return Deletion{}, ErrInternalTopic
	}
	if topic == "" {
		return Deletion{}, ErrTopicName
	}
	w.Topic = topic
	err := w.begin(ctx, o)
	for errors.Is(err, ErrNoSpace) && w.record != 0 {
		if done, err := w.deleteUnmarked(ctx); done || err != nil {
			return w.Deletion, err
		}
		err = w.begin(ctx, o) // the write of the marker may have been applied after all
	}
	if err != nil {
		return w.Deletion, err
	}
	for w.marked = true; ; {
		done, err := w.finish(ctx)
		if done || err != nil {
			return w.Deletion, err
		}
		// Someone has recreated the topic's record by hand, so begin again. If the topic's key
		// under /admin/delete_topics is gone by now, another call has finished the deletion,
		// and the record belongs to a new topic.
		if err := w.begin(ctx, o); errors.Is(err, ErrNoTopic) {
			return w.Deletion, nil
		} else if err != nil {
			return w.Deletion, err
		}
	}
}

// deletion is the state of one call that deletes a topic.
type deletion struct {
	st     Store
	root   Root
	marked bool  // delete the topic only if it has a key under /admin/delete_topics
	marker int64 // create revision of the topic's key under /admin/delete_topics
	record int64 // create revision of the topic record that begin last tried to delete
	Deletion
}

// begin deletes the topic's record and, in the same transaction, writes the key under
// /admin/delete_topics that marks the deletion as under way. It writes nothing if that is
// already done.
func (w *deletion) begin(ctx context.Context, o DeleteOptions) error {
	topicKey, markerKey := w.root.Topic(w.Topic), w.root.DeletedTopic(w.Topic)
	for {
		w.record = 0
		res, err := w.st.Txn(ctx, Txn{Then: []Op{Get(topicKey), Get(markerKey), Get(w.root.Kafka())}})
		if err != nil {
			return err
		}
		record, marker := res.Items[0].KVs, res.Items[1].KVs
		value := TopicDeletion{KeepOffsets: o.KeepOffsets}
		var modified int64
		if len(marker) > 0 {
			_, asked, err := w.root.ParseDeletion(marker[0])
			if err != nil {
				return err
			}
			value.KeepOffsets = value.KeepOffsets && len(record) > 0 || asked.KeepOffsets
			value.TopicID = asked.TopicID
			w.marker, modified = marker[0].CreateRevision, marker[0].ModRevision
		}
		w.Resumed = len(record) == 0
		w.OffsetsKept, w.TopicID = value.KeepOffsets, value.TopicID
		if len(marker) == 0 && (len(record) == 0 || w.marked) {
			return ErrNoTopic
		}
		if len(record) == 0 {
			return nil
		}
		value.Version = 1
		_, rec, _, err := w.root.ParseTopic(record[0])
		if err == nil {
			value.TopicID, w.Partitions = rec.TopicID, len(rec.Partitions)
		}
		if IsInternal(w.Topic, rec.ID()) {
			return ErrInternalTopic
		}
		if rec.Kafka && rec.Gone == "" && len(res.Items[2].KVs) > 0 {
			return ErrInKafka
		}
		if o.If != nil && !w.marked {
			if err := o.If(rec); err != nil {
				return err
			}
		}
		w.TopicID = value.TopicID
		text, err := Encode(value)
		if err != nil {
			return err
		}
		w.record = record[0].CreateRevision
		res, err = w.st.Txn(ctx, Txn{
			If:   []Cond{CreatedAt(topicKey, w.record), ModifiedAt(markerKey, modified)},
			Then: []Op{Delete(topicKey), Put(markerKey, text, 0)},
		})
		if err != nil {
			return err
		}
		if res.Succeeded {
			if modified == 0 {
				w.marker = res.Revision
			}
			return nil
		}
	}
}

// finish deletes the topic's remaining keys, and last its key under /admin/delete_topics. It
// reports false if someone has created the topic's record again, so that the deletion must
// begin anew.
func (w *deletion) finish(ctx context.Context) (done bool, err error) {
	keys, _, err := listKeys(ctx, w.st, w.root.Topic(w.Topic)+"/partitions/")
	if err != nil {
		return false, err
	}
	w.Partitions = max(w.Partitions, len(keys))
	current, err := w.emptyGroups(ctx, CreatedAt(w.root.DeletedTopic(w.Topic), w.marker))
	if err != nil || !current {
		return true, err
	}
	topicKey, markerKey := w.root.Topic(w.Topic), w.root.DeletedTopic(w.Topic)
	res, err := w.st.Txn(ctx, Txn{
		If: []Cond{CreatedAt(markerKey, w.marker), Absent(topicKey)},
		Then: []Op{
			{Kind: OpDelete, Key: topicKey + "/", Prefix: true},
			Delete(w.root.TopicConfig(w.Topic)),
			Delete(markerKey),
		},
		Else: []Op{Get(topicKey), Get(markerKey)},
	})
	if err != nil || res.Succeeded {
		return true, err
	}
	// If the topic's key under /admin/delete_topics is gone or was created anew, another call
	// has finished this deletion, and any keys that exist now belong to a new topic of the
	// same name.
	markers := res.Items[1].KVs
	return len(markers) == 0 || markers[0].CreateRevision != w.marker, nil
}

// deleteUnmarked deletes the topic without first writing a key under /admin/delete_topics, for
// a store that is full and refuses all puts. It reports false if the topic's record has been
// deleted or replaced meanwhile.
func (w *deletion) deleteUnmarked(ctx context.Context) (done bool, err error) {
	topicKey := w.root.Topic(w.Topic)
	same := CreatedAt(topicKey, w.record)
	if current, err := w.emptyGroups(ctx, same); err != nil || !current {
		return false, err
	}
	res, err := w.st.Txn(ctx, Txn{If: []Cond{same}, Then: []Op{
		Delete(topicKey),
		{Kind: OpDelete, Key: topicKey + "/", Prefix: true},
		Delete(w.root.TopicConfig(w.Topic)),
		Delete(w.root.DeletedTopic(w.Topic)),
	}})
	if err != nil || !res.Succeeded {
		return false, err
	}
	// If the store has stopped being full meanwhile, group members may have written owner keys
	// and offsets for the topic again. Delete those too.
	_, err = w.emptyGroups(ctx, Absent(topicKey))
	return true, err
}

// emptyGroups deletes the topic's keys in all groups. It reports whether guard held throughout.
func (w *deletion) emptyGroups(ctx context.Context, guard Cond) (bool, error) {
	groups, err := groupNames(ctx, w.st, w.root)
	if err != nil {
		return false, err
	}
	touched := make([]bool, len(groups))
	current := true
	for _, row := range layouts {
		kept := Kind(row.Kind) == KindOffset && w.OffsetsKept
		if row.Shape != ShapePerPartition || kept {
			continue
		}
		total := cmp.Or(map[Kind]*int64{KindOwner: &w.Owners, KindOffset: &w.Offsets}[Kind(row.Kind)], new(int64))
		current, err = w.empty(ctx, guard, groups, touched, total, row.Name)
		if err != nil || !current {
			break
		}
	}
	for _, t := range touched {
		if t {
			w.Groups++
		}
	}
	return current, err
}

// maxDeletes bounds the keys that one transaction deletes, because etcd runs no other
// transaction meanwhile.
const maxDeletes = 20_000

// empty deletes the topic's keys in one directory of each group. It reports whether guard held
// throughout.
func (w *deletion) empty(ctx context.Context, guard Cond, groups []string, touched []bool, total *int64, dir string) (current bool, err error) {
	size := min(max(1, maxDeletes/max(w.Partitions, 1)), MaxNested)
	for from := 0; from < len(groups); from += size {
		t := Txn{If: []Cond{guard}}
		for _, g := range groups[from:min(from+size, len(groups))] {
			t.Then = append(t.Then, Op{Kind: OpDelete, Key: w.root.Group(g).Prefix() + dir + "/" + element(w.Topic) + "/", Prefix: true})
		}
		res, err := w.st.Txn(ctx, t)
		if err != nil {
			return false, err
		}
		if !res.Succeeded {
			return false, nil
		}
		for i, item := range res.Items {
			*total += item.Deleted
			touched[from+i] = touched[from+i] || item.Deleted > 0
		}
	}
	return true, nil
}

// groupPage is how many keys groupNames reads at a time. It is small because only the first
// key of each group is needed.
const groupPage = 200

// groupNames returns the names of all groups that have a key. After each page it skips the
// remaining keys of the last group.
func groupNames(ctx context.Context, st Store, root Root) ([]string, error) {
	var names []string
	req := RangeRequest{Key: root.Groups(), Prefix: true, Limit: groupPage, KeysOnly: true}
	for {
		res, err := st.Range(ctx, req)
		if err != nil {
			return nil, fmt.Errorf("list groups: %w", err)
		}
		for _, kv := range res.KVs {
			req.After = kv.Key
			name := root.Locate(kv.Key).Group
			if name == "" {
				continue // not a group's key
			}
			if len(names) == 0 || names[len(names)-1] != name {
				names = append(names, name)
			}
			req.After = PrefixEnd(root.Group(name).Prefix())
		}
		if !res.More || len(res.KVs) == 0 {
			return names, nil
		}
	}
}
