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

// Copies is what the copier knows of a group's offsets in Kafka; see package copier. It has its own
// key, because commits compare the revision of the Record, and earlier releases drop unknown fields.
type Copies struct {
	Version int32 `json:"version"`
	// Revision is the one up to which the offset keys have been copied.
	Revision int64 `json:"revision,omitempty,string"`
	// Seen is the revision of the last write to any of them, at which there were Keys. When it
	// changes, the offsets are written back to the old ZooKeeper.
	Seen int64 `json:"seen,omitempty,string"`
	Keys int   `json:"keys,omitempty"`
	// Deleted means that keys were deleted whose copies may remain.
	Deleted bool `json:"deleted,omitempty"`
	// Withdrawn means that the copies were removed after a return.
	Withdrawn bool `json:"withdrawn,omitempty"`
	// Outdated is the revision up to which the keys are older than the commits of Kafka's clients.
	Outdated int64 `json:"outdated,omitempty,string"`

	// Problem says why offsets are not copied. Passing means that it may end within seconds.
	Problem string `json:"problem,omitempty"`
	Passing bool   `json:"passing,omitempty"`
	// MayExpire means that Kafka has taken the copies only as ordinary commits.
	MayExpire bool `json:"may_expire,omitempty"`

	// Inspected means that the copier has seen the group in Kafka. The other fields are of the last time.
	Inspected bool `json:"inspected,omitempty"`
	AtKafka   bool `json:"at_kafka,omitempty"` // its last consumers were Kafka's own clients
	Ahead     bool `json:"ahead,omitempty"`    // such clients have committed larger offsets than the registry has
	// Doubts has what a consumer that started at Kafka now might skip.
	Doubts Findings   `json:"doubts,omitzero"`
	Moves  []Handover `json:"moves,omitempty"`

	// Saved has the group's offsets in Kafka while that group is created anew.
	Saved []SavedOffset `json:"saved,omitempty"`
}

// A SavedOffset is an offset of a group in Kafka.
type SavedOffset struct {
	Topic     string `json:"t"`
	Partition int32  `json:"p"`
	Offset    int64  `json:"o"`
	Metadata  string `json:"m,omitempty"`
}

// ParseCopies reads a key below DirCopies. For a missing or unreadable one, everything is due.
func ParseCopies(kv registry.KV) (c Copies) {
	if json.Unmarshal(kv.Value, &c) != nil {
		return Copies{}
	}
	if c.Seen > kv.ModRevision { // the keys were restored with new revisions
		c.Revision, c.Seen, c.Keys, c.Outdated = 0, 0, 0, 0
	}
	return c
}

// AskCopier returns when the copier has carried out an action for some groups, or for all if there are none.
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

// ReadToStart is ReadGroup for a consumer that is about to read its offsets. If the group last ran at Kafka, it
// has the copier replace the keys that the log has dropped since. A failure of that delays no consumer for long.
func ReadToStart(ctx context.Context, st registry.Store, root registry.Root, group string) (*Group, error) {
	side, begun, err := readGroup(ctx, st, root, group)
	if !begun || side.Facts(group).InZooKeeper {
		return side, err
	}
	if kv, _, _ := registry.GetKey(ctx, st, In(root).Copies(group)); kv != nil && ParseCopies(*kv).AtKafka {
		if err := AskCopier(ctx, st, root, rescueWait, ActionCopy, group); errors.Is(err, registry.ErrPermission) {
			pause.Sleep(ctx, rescueWait) // its registration has woken the copier
		}
	}
	return side, nil
}

// Recopy has the offsets of those groups copied now that have moved to Muster, or of all if there are none.
// It returns their Copies. With an error, these may be out of date.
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

// AwaitCopies follows a change of some groups' offsets. The error is a warning for the operator.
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
