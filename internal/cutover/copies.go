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

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

const (
	// copyWait is how long a command waits for copies, and copyWaitEach how much longer for each group.
	copyWait, copyWaitEach = 15 * time.Second, 20 * time.Millisecond
	// rescueWait is how long a consumer waits for the copier.
	rescueWait = 2 * time.Second
	// maxNamed bounds the groups that a Request names.
	maxNamed = 100
)

// Copies is what the copier knows of a group's offsets in Kafka; see package copier. It is no part of
// the Record, because each write to the Record fails the commits that compare its revision, and
// because earlier releases drop the fields that they do not know.
type Copies struct {
	Version int32 `json:"version"`
	// Revision is the registry's revision up to which the offset keys have been copied.
	Revision int64 `json:"revision,omitempty,string"`
	// Seen is the revision of the last write to any offset key, and Keys is the number of those keys.
	// When Seen changes, the cut-over's coordinator writes the offsets back to the old ZooKeeper.
	Seen int64 `json:"seen,omitempty,string"`
	Keys int   `json:"keys,omitempty"`
	// Deleted means that offset keys were deleted, and that Kafka may still have their copies.
	Deleted bool `json:"deleted,omitempty"`
	// Withdrawn means that the copies were removed after a return.
	Withdrawn bool `json:"withdrawn,omitempty"`
	// Outdated is the revision up to which the keys are older than the commits of Kafka's clients.
	Outdated int64 `json:"outdated,omitempty,string"`

	// Problem says why offsets are not copied. Passing means that the problem may end within seconds.
	Problem string `json:"problem,omitempty"`
	Passing bool   `json:"passing,omitempty"`
	// MayExpire means that Kafka has taken the copies only as ordinary commits.
	MayExpire bool `json:"may_expire,omitempty"`

	// Inspected means that the copier has seen the group in Kafka. The fields below are from the last time that it did.
	Inspected bool `json:"inspected,omitempty"`
	AtKafka   bool `json:"at_kafka,omitempty"` // the group's last consumers were Kafka's own clients
	Ahead     bool `json:"ahead,omitempty"`    // Kafka's own clients have committed larger offsets than the registry has
	// Doubts has what a consumer that started at Kafka now might skip.
	Doubts Findings   `json:"doubts,omitzero"`
	Moves  []Handover `json:"moves,omitempty"`

	// Saved keeps the group's offsets from Kafka while a recommit deletes the group in Kafka and creates it again.
	Saved []SavedOffset `json:"saved,omitempty"`
}

// A SavedOffset is an offset of a group in Kafka.
type SavedOffset struct {
	Topic     string `json:"t"`
	Partition int32  `json:"p"`
	Offset    int64  `json:"o"`
	Metadata  string `json:"m,omitempty"`
}

// ParseCopies reads a key below DirCopies. A missing or unreadable key gives the zero Copies, so that all
// offsets are copied again.
func ParseCopies(kv registry.KV) (c Copies) {
	if json.Unmarshal(kv.Value, &c) != nil {
		return Copies{}
	}
	if c.Seen > kv.ModRevision { // the keys were restored with new revisions
		c.Revision, c.Seen, c.Keys, c.Outdated = 0, 0, 0, 0
	}
	return c
}

// AskCopier returns when the copier has carried out an action for the named groups, or for all groups if none is named.
func AskCopier(ctx context.Context, st registry.Store, root registry.Root, limit time.Duration, action string, groups ...string) error {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, errors.New("the daemons have not answered; those of earlier releases copy nothing"))
	defer cancel()
	return withSession(ctx, st, func(session *registry.Session) error {
		key := In(root).ofGroup(DirRecopy, strconv.FormatInt(int64(session.Lease()), 16))
		if err := (Request{Action: action, Groups: groups}).send(ctx, st, session, key); err != nil {
			return cmp.Or(context.Cause(ctx), err)
		}
		return nil
	})
}

// ReadToStart is ReadGroup for a consumer that is about to read its offsets. If the group last ran at Kafka,
// retention may have passed the group's offsets in the registry. ReadToStart then asks the copier to
// replace them with Kafka's, and waits at most rescueWait.
func ReadToStart(ctx context.Context, st registry.Store, root registry.Root, group string) (*Group, error) {
	side, begun, err := readGroup(ctx, st, root, group)
	if !begun || side.Facts(group).InZooKeeper {
		return side, err
	}
	if kv, _, _ := registry.GetKey(ctx, st, In(root).Copies(group)); kv != nil && ParseCopies(*kv).AtKafka {
		if err := AskCopier(ctx, st, root, rescueWait, ActionCopy, group); errors.Is(err, registry.ErrPermission) {
			pause.Sleep(ctx, rescueWait) // the consumer may not ask, but its registration has woken the copier
		}
	}
	return side, nil
}

// Recopy asks the copier to copy the offsets of the named groups now, or of all groups if none is named. It
// returns the Copies of those that have moved to Muster. With an error, the Copies may be out of date.
func Recopy(ctx context.Context, st registry.Store, root registry.Root, groups ...string) (map[string]Copies, error) {
	copies, err := readCopies(ctx, st, root, groups)
	if err != nil || len(copies) == 0 {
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
		copies, err = readCopies(ctx, st, root, groups)
		passing := slices.ContainsFunc(slices.Collect(maps.Values(copies)), func(c Copies) bool { return c.Passing })
		if !passing || time.Since(began) >= copyWait || !pause.Sleep(ctx, time.Second) {
			return copies, err
		}
	}
}

func readCopies(ctx context.Context, st registry.Store, root registry.Root, groups []string) (_ map[string]Copies, err error) {
	var e Estate
	if len(groups) == 1 {
		e, err = readDetails(ctx, st, root, groups[0])
	} else {
		e, err = ReadVisible(ctx, st, root)
	}
	if len(groups) == 0 {
		groups = slices.Collect(maps.Keys(e.Records))
	}
	copies := map[string]Copies{}
	for _, name := range groups {
		if e.Records[name].State == Here {
			copies[name] = e.Copies[name]
		}
	}
	return copies, err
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
