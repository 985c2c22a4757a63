//go:build integration

package tests

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// epochRig is a daemon with five records in partition 0 of topic t, which has a second partition.
type epochRig struct {
	*testing.T
	d  *broker.Daemon
	id uuid.UUID
	transfer.Stores
}

var epochPartition = registry.Partition{Topic: "t", Home: 1}

func newEpochRig(t *testing.T) *epochRig {
	d := daemontest.Start(t, few(t))
	st, c := openStore(t, d), groupClient(t, d)
	create(t, st, "t", 2, 1)
	appendRecords(t, d, "t", 5)
	ids, err := c.TopicIDs(t.Context())
	must(t, err)
	return &epochRig{t, d, ids["t"], transfer.Stores{Registry: st, Topic: c}}
}

// commit writes the keys of offset 4, as Muster's consumer does.
func (r *epochRig) commit(group string, epoch int32, topicID uuid.UUID) {
	paths := r.Root.Group(group)
	_, err := r.Registry.Txn(r.Context(), registry.Txn{Then: []registry.Op{
		registry.Put(paths.Offset(epochPartition), []byte("4"), 0), paths.SetEpoch(epochPartition, 4, epoch, topicID)}})
	must(r.T, err)
}

func (r *epochRig) wantInRegistry(group string, epoch int32) {
	r.Helper()
	key, want := r.Root.Group(group).Epoch(epochPartition), ""
	if epoch >= 0 {
		want = fmt.Sprint("4 ", epoch, " ", r.id)
	}
	if got := string(keys(r.T, r.Registry, key)[key].Value); got != want {
		r.Errorf("%s is %q, want %q", key, got, want)
	}
}

func (r *epochRig) wantInTopic(group string, epoch int32) {
	r.Helper()
	found, err := r.Topic.Fetch(r.Context(), group)
	if o := found[group][registry.TopicPartition{Topic: "t"}]; err != nil || o.Offset != 4 || o.Epoch != offsets.EpochOf(epoch) {
		r.Errorf("group %s has %+v in the topic, want epoch %d: %v", group, o, epoch, err)
	}
}

func TestMigrationCarriesTheEpoch(t *testing.T) {
	t.Parallel()
	r := newEpochRig(t)
	topic, err := migrate.NewCoordinator(r.d.Address())
	must(t, err)
	defer topic.Close()
	m := &migrate.Migrator{Store: r.Registry, Topic: topic}
	run := func(group string, commands ...migrate.Command) {
		t.Helper()
		for _, c := range commands {
			_, err := m.Run(t.Context(), group, c, migrate.Options{})
			must(t, err)
		}
	}
	r.commit("stopped", 3, r.id)
	r.commit("equal", 3, r.id)
	commitOffset(t, r.d, "equal", "t", 4)
	r.commit("former topic", 3, uuid.New())
	for group, epoch := range map[string]int32{"stopped": 3, "equal": 3, "former topic": -1} {
		run(group, migrate.Migrate)
		r.wantInTopic(group, epoch)
	}

	paths := r.Root.Group("stopped")
	for _, lacking := range [][]registry.Op{{registry.Delete(paths.Offset(epochPartition))}, nil} {
		_, err := r.Registry.Txn(t.Context(), registry.Txn{Then: append(lacking, registry.Delete(paths.Epoch(epochPartition)))})
		must(t, err)
		run("stopped", migrate.Rollback, migrate.Rollback)
		r.wantInRegistry("stopped", 3)
		run("stopped", migrate.Migrate)
	}

	r.commit("old", 2, r.id)
	result, err := m.Copy(t.Context(), "old", "new", migrate.Options{})
	must(t, err)
	r.wantInTopic("new", 2)
	if !slices.Equal(result.Unset, []string{"t:1"}) {
		t.Errorf("the copy says that it leaves %q without an offset", result.Unset)
	}
}

func TestExportAndImportCarryTheEpochWithinItsTopic(t *testing.T) {
	t.Parallel()
	r := newEpochRig(t)
	both := transfer.Which{Registry: true, Topic: true}
	// The file goes to another group, after a change of its text.
	copyTo := func(group, from string, store transfer.Which, in transfer.Import, change ...string) {
		t.Helper()
		lines, _, err := r.Export(t.Context(), store, from)
		must(t, err)
		var file bytes.Buffer
		must(t, transfer.Write(&file, transfer.FormatJSON, lines))
		in.Lines, _, err = transfer.Parse(strings.NewReader(strings.NewReplacer(append(change, `"`+from+`"`, `"`+group+`"`)...).Replace(file.String())), "")
		must(t, err)
		in.Into = both
		_, err = r.Import(t.Context(), in)
		must(t, err)
	}
	wantEverywhere := func(group string, epoch int32) {
		t.Helper()
		r.wantInRegistry(group, epoch)
		r.wantInTopic(group, epoch)
	}
	r.commit("g", 3, r.id)
	var unset []string
	copyTo("a", "g", transfer.Which{}, transfer.Import{Unset: func(_ string, partitions []string) { unset = partitions }})
	wantEverywhere("a", 3)
	if !slices.Equal(unset, []string{"t:1"}) {
		t.Errorf("the import says that it leaves %q without an offset", unset)
	}
	copyTo("b", "a", transfer.Which{Topic: true}, transfer.Import{}, r.id.String(), uuid.NewString())
	wantEverywhere("b", -1)
	copyTo("b", "a", transfer.Which{Topic: true}, transfer.Import{}) // the offset is there, but not its epoch
	wantEverywhere("b", 3)
	copyTo("c", "g", transfer.Which{}, transfer.Import{ToEarliest: true})
	r.wantInRegistry("c", -1)

	// The daemon stands in for a Kafka that has the same log.
	lines, _, err := transfer.FromKafka(t.Context(), groupClient(t, r.d), "a")
	must(t, err)
	lines[0].Group = "d"
	_, err = transfer.ToKafka(t.Context(), r.Topic, transfer.Import{Lines: lines})
	must(t, err)
	r.wantInTopic("d", 3)
}

func TestResetUndoAndDeletionDropTheEpoch(t *testing.T) {
	t.Parallel()
	r := newEpochRig(t)
	r.commit("g", 3, r.id)
	must(t, resetOffsets(t, r.d, r.Registry, transfer.Reset{Group: "g"}))
	r.wantInRegistry("g", -1)

	r.commit("g", 3, r.id)
	plan, _, err := r.PlanUndo(t.Context(), "g", groupClient(t, r.d), transfer.UseAsGiven)
	must(t, err)
	must(t, r.Execute(t.Context(), plan, transfer.Execution{Now: time.Now(), Wait: patience}))
	r.wantInRegistry("g", -1)

	r.commit("g", 3, r.id)
	_, err = r.Delete(t.Context(), transfer.Deletion{Group: "g", From: transfer.Which{Registry: true}})
	must(t, err)
	r.wantInRegistry("g", -1)
}
