package migrate

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// ForceableInRelease returns the names that the [Force] of [Migrator.Release] may hold.
func ForceableInRelease() []string {
	return []string{ByPhase, ByBehind, ByUnusable, ByResets, ByAhead, ByReaders, ByPositions}
}

// Released is what [Migrator.Release] has done, or would do.
type Released struct {
	Group   string `json:"group"`
	DryRun  bool   `json:"dry_run"`
	Phase   string `json:"phase"`
	WasHeld bool   `json:"was_held"` // a daemon held the group in Kafka
	// Clients are the clients that were in the group in Kafka before the release.
	Clients    []KafkaClient       `json:"clients"`
	Partitions []ReleasedPartition `json:"partitions"`
	Refusals   []Refusal           `json:"refusals"`
	Done       bool                `json:"done"`
}

// KafkaClient is a client that has joined the group at Kafka itself.
type KafkaClient struct {
	ID       string `json:"id"`
	ClientID string `json:"client_id"`
	Host     string `json:"host"`
}

// ReleasedPartition is a partition of one of the group's topics.
type ReleasedPartition struct {
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	// Offset is where a client of Kafka goes on. If it is nil, that client's auto.offset.reset decides.
	Offset *int64 `json:"offset"`
}

// Release hands a group to clients that connect to the Kafka behind the daemons. It refuses
// while the group has members or other readers here, or while Kafka lacks its last offsets. It changes no offset
// and no phase, so it can be repeated, and the group's former consumers can return.
//
// Without m.Holder the error is [groupapi.ErrNoKafka].
func (m *Migrator) Release(ctx context.Context, group string, o Options) (*Released, error) {
	if m.Holder == nil {
		return nil, fmt.Errorf("release group %s: %w", group, groupapi.ErrNoKafka)
	}
	ctx, cancel := o.bound(ctx)
	defer cancel()
	for {
		r, err := m.releaseOnce(ctx, group, o)
		if !errors.Is(err, errLeaving) {
			return r, ended(ctx, group, "the daemons have not answered", err)
		}
		if err := m.pause(ctx); err != nil {
			return r, ended(ctx, group, errLeaving.Error(), err)
		}
	}
}

var errLeaving = errors.New("the coordinator has not finished with the last members")

func (m *Migrator) releaseOnce(ctx context.Context, group string, o Options) (*Released, error) {
	f, err := m.read(ctx, group, registry.StorageTopic, true)
	if err != nil {
		return nil, err
	}
	if f.coordinated() && f.TopicErr == nil && len(f.kafkaMembers) == 0 {
		return nil, errLeaving // its key outlasts them until it has settled the offsets
	}
	f.side.Inquire(ctx, m.Store, authority.Release)
	r := newReleased(f, o)
	if len(r.Refusals) > 0 {
		return r, refusedError(group, r.Refusals)
	}
	if !o.DryRun {
		// The coordinator may learn later than the registry that the last member has left.
		if r.WasHeld, err = m.Holder.Release(ctx, group); errors.Is(err, groupapi.ErrInUse) {
			return nil, errLeaving
		} else if err != nil {
			return nil, err
		}
	}
	r.Done = true
	return r, nil
}

func newReleased(f Facts, o Options) *Released {
	r := &Released{Group: f.Group, DryRun: o.DryRun, Phase: f.Phase(), Clients: []KafkaClient{}, Partitions: []ReleasedPartition{},
		Refusals: append([]Refusal{}, f.releaseRefusals(o.Force)...)}
	if f.TopicErr != nil {
		return r
	}
	r.WasHeld = f.hold.Held
	for _, c := range f.hold.Others {
		r.Clients = append(r.Clients, KafkaClient(c))
	}
	for _, row := range f.Rows {
		if !row.Gone {
			r.Partitions = append(r.Partitions, ReleasedPartition{row.Topic, row.Number, number(row.InTopic.Offset)})
		}
	}
	return r
}

// releaseRefusals returns why clients of Kafka would not go on where the group has stopped.
func (f Facts) releaseRefusals(force Force) (list []Refusal) {
	refuse := func(name, format string, args ...any) {
		if !force[name] || !slices.Contains(ForceableInRelease(), name) {
			list = append(list, Refusal{name, fmt.Sprintf(format, args...)})
		}
	}
	list = append(f.objections(authority.Release, Force{ByReaders: force[ByReaders]}), f.positionRefusals(force)...)
	if f.TopicErr != nil {
		refuse(ByCoordinator, "the offsets in Kafka cannot be read: %v", f.TopicErr)
		return list
	}
	if !f.known() && !f.hold.Known {
		refuse(noGroup.Name, "%s", noGroup.Text)
	}
	if len(f.Resets) > 0 {
		refuse(ByResets, "no owner has applied the reset of %s: run muster offsets reset %s again", namesOf(f.Resets), safetext.ShellWord(f.Group))
	}
	if f.coordinated() { // its members commit to Kafka, and the coordinator has carried the rest
		return list
	}
	if hidden := f.hiddenOffsets(); hidden != "" && f.Phase() != registry.StorageTopic {
		refuse(ByKafka, "%s", hidden)
	}
	if len(f.unread) > 0 && f.Phase() == registry.StorageRegistry {
		refuse(ByAhead, "%s", f.unread.describe(f.Group, f.Phase(), true))
	}
	inRegistry, lacking := f.registryOffsets()
	switch phase := f.Phase(); {
	case f.RecordErr != nil:
		refuse(ByPhase, "the migration record cannot be read: %v; run muster offsets migrate %s --force phase", f.RecordErr, safetext.ShellWord(f.Group))
	case phase == registry.StorageRegistry && inRegistry && !f.commitsToBoth():
		// Equal offsets are not enough: in this phase the former consumers could return beside the new ones.
		refuse(ByPhase, "the group keeps its offsets in the registry, where clients at Kafka do not look: run muster offsets migrate %s", safetext.ShellWord(f.Group))
	case phase == registry.StorageDual && len(lacking) > 0:
		refuse(ByBehind, "Kafka is behind the registry on %s: run muster offsets migrate advance %s", namesOf(lacking), safetext.ShellWord(f.Group))
	case len(lacking) > 0:
		refuse(ByBehind, "Kafka is behind the registry on %s: copy the offsets with muster offsets migrate rollback %[2]s --force ahead and muster offsets migrate advance %[2]s, "+
			"or add --force behind if Kafka's are right", namesOf(lacking), safetext.ShellWord(f.Group))
	}
	if bad := f.unusable(); len(bad) > 0 && f.Phase() != registry.StorageTopic {
		refuse(ByUnusable, "cannot read the offset of %s: correct or delete these keys", namesOf(bad))
	}
	return list
}

// commitsToBoth reports whether the members themselves have written both stores, as those with
// offsets.storage=kafka and dual.commit.enabled do. They ask Kafka for their offsets, so the hold
// keeps them apart from its clients.
func (f Facts) commitsToBoth() bool {
	differs := func(r Row) bool { return !r.Gone && r.InRegistry.present() && r.InRegistry.Offset != r.InTopic.Offset }
	return f.RecordAt == 0 && !slices.ContainsFunc(f.Rows, differs)
}

// registryOffsets reports whether the registry has offsets of Kafka's topics, and returns the
// partitions in which it may have a later commit than Kafka.
func (f Facts) registryOffsets() (found bool, lacking []registry.Partition) {
	for _, r := range f.Rows {
		if r.Gone || !r.InRegistry.present() {
			continue
		}
		found = true
		// In phase topic a key from before the record is outdated, unless Kafka has let its offset expire.
		outdated := f.Phase() == registry.StorageTopic && r.keyRevision() < f.RecordAt && r.InTopic.Offset != offsets.None
		if r.behind(registry.StorageTopic) && !outdated {
			lacking = append(lacking, r.Partition)
		}
	}
	return found, lacking
}
