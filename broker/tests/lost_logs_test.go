//go:build integration

package tests

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/reqtest"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/inspect/advice"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/watch"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
)

// afterLoss is the first offset of a log that replaces a short one. A daemon also takes a log for lost that was
// placed on it before its first start. The product places logs only on live daemons, but tests do otherwise.
const afterLoss = 2_000_000_000

// appendRecords appends n records to partition 0 of a topic.
func appendRecords(t *testing.T, d *broker.Daemon, topic string, n int) {
	t.Helper()
	k := producer(t, d)
	defer k.Close()
	for i := range n {
		produce(t, k, topic, 0, fmt.Sprint(i))
	}
}

// loseLogs spares the offsets topic, which a cluster of several daemons keeps in etcd.
func loseLogs(t *testing.T, cfg broker.Config) {
	t.Helper()
	dirs, err := filepath.Glob(filepath.Join(cfg.DataDir, "logs", "*"))
	must(t, err)
	dirs = slices.DeleteFunc(dirs, func(dir string) bool { return strings.HasPrefix(filepath.Base(dir), "__consumer_offsets") })
	for _, dir := range dirs {
		must(t, os.RemoveAll(dir))
	}
}

// reuseOffsets replaces the logs by empty ones that begin at offset 0, as release 0.9 did after a loss. The
// registry knows nothing of that, as after a restore.
func reuseOffsets(t *testing.T, cfg broker.Config) {
	t.Helper()
	dirs, err := filepath.Glob(filepath.Join(cfg.DataDir, "logs", "[^_]*"))
	must(t, err)
	for _, dir := range dirs {
		reuseOffsetsOf(t, dir)
	}
}

func reuseOffsetsOf(t *testing.T, dir string) {
	t.Helper()
	id, err := storage.ReadIdentity(storage.OS{}, dir)
	must(t, err)
	must(t, os.RemoveAll(dir))
	log, _, err := partition.OpenLocal(partition.LocalOptions{Dir: dir, TopicID: id, Existed: true})
	must(t, err)
	must(t, log.Close())
}

func groupClient(t *testing.T, d *broker.Daemon) *groupapi.Client {
	t.Helper()
	c, err := groupapi.Open(groupapi.Dialer{}, d.Address())
	must(t, err)
	t.Cleanup(c.Close)
	return c
}

func commitOffset(t *testing.T, d *broker.Daemon, group, topic string, offset int64) {
	t.Helper()
	must(t, groupClient(t, d).Commit(t.Context(), group, map[registry.TopicPartition]groupapi.Offset{{Topic: topic}: {Offset: offset}}))
}

func markedGroups(t *testing.T, st registry.Store) (names []string) {
	t.Helper()
	for key := range keys(t, st, "/consumers/") {
		if at := registry.Root("").Locate(key); at.Kind == registry.KindLostLog {
			names = append(names, at.Group)
		}
	}
	slices.Sort(names)
	return names
}

func wantMarked(t *testing.T, st registry.Store, want ...string) {
	t.Helper()
	if got := markedGroups(t, st); !slices.Equal(got, want) {
		t.Errorf("the groups %q are marked, want %q", got, want)
	}
}

// statusNames is like doctorNames for the status that a daemon tells. The lost log is that of topic t.
func statusNames(t *testing.T, st registry.Store, want ...string) {
	t.Helper()
	wait.For(t, func() string {
		status := watch.Ask(t.Context(), st, "", "").Status
		if status == nil {
			return "no daemon observes"
		}
		var named []string
		for _, r := range status.Troubles {
			if r.Kind == groups.TroubleLogLost && slices.Equal(r.Overtaken["t"], []int32{0}) {
				named = append(named, *r.Group)
			}
		}
		slices.Sort(named)
		if !slices.Equal(named, want) {
			return fmt.Sprintf("the status names %q, want %q", named, want)
		}
		return ""
	})
}

// doctorNames waits until the doctor reports a lost log for exactly these groups.
func doctorNames(t *testing.T, st registry.Store, want ...string) {
	t.Helper()
	examiner := doctor.Doctor{Store: st, Ask: doctor.Network(groupapi.Dialer{}), Settle: time.Millisecond}
	wait.For(t, func() string {
		r, err := examiner.Examine(t.Context())
		if err != nil {
			return err.Error()
		}
		var named []string
		for _, f := range r.Findings {
			if f.Code == doctor.CodeLogLost {
				named = append(named, *f.Group)
			}
		}
		if !slices.Equal(named, want) {
			return fmt.Sprintf("the doctor names %q, want %q; healthy: %t", named, want, r.Healthy)
		}
		return ""
	})
}

func TestLostLogIsReportedAfterItHasOutgrownTheOffsets(t *testing.T) {
	t.Parallel()
	cfg := few(t)
	d := daemontest.Start(t, cfg)
	st := openStore(t, d)
	create(t, st, "t", 1, 1)
	create(t, st, "other", 1, 1)
	appendRecords(t, d, "t", 3)
	put(t, st, "/consumers/in-registry/offsets/t/1-0", "2")
	put(t, st, "/consumers/at-start/offsets/t/1-0", "0")
	commitOffset(t, d, "in-topic", "t", 3)
	commitOffset(t, d, "at-start", "other", 0)
	must(t, d.Close())
	reuseOffsets(t, cfg)

	d = daemontest.Start(t, cfg)
	st = openStore(t, d)
	appendRecords(t, d, "t", 5)
	commitOffset(t, d, "newcomer", "t", 4)
	doctorNames(t, st, "in-registry", "in-topic")
	statusNames(t, st, "in-registry", "in-topic")
	if offset := string(keys(t, st, "/consumers/in-registry/")["/consumers/in-registry/offsets/t/1-0"].Value); offset != "2" {
		t.Errorf("the offset has become %q", offset)
	}
	must(t, resetOffsets(t, d, st, transfer.Reset{Group: "in-topic"}))
	doctorNames(t, st, "in-registry")
	statusNames(t, st, "in-registry")
}

// resetOffsets resets a group in topic t, by default to the earliest record.
func resetOffsets(t *testing.T, d *broker.Daemon, st registry.Store, r transfer.Reset) error {
	c := groupClient(t, d)
	stores := transfer.Stores{Registry: st, Topic: c}
	r.Only = []transfer.Selection{{Topic: "t"}}
	if r.Aim == nil {
		r.Aim = transfer.ToEarliest
	}
	plan, _, err := stores.PlanReset(t.Context(), r, c)
	if err != nil {
		return err
	}
	return stores.Execute(t.Context(), plan, transfer.Execution{Now: time.Now(), Wait: patience})
}

func TestOnlyAResetOrADeletionClearsTheMarkOfALostLog(t *testing.T) {
	t.Parallel()
	cfg := few(t)
	d := daemontest.Start(t, cfg)
	ctx, st := t.Context(), openStore(t, d)
	deleteOffsets := func(deletion transfer.Deletion) error {
		_, err := transfer.Stores{Registry: st, Topic: groupClient(t, d)}.Delete(ctx, deletion)
		return err
	}
	admin := func() *kadm.Client { return kadm.NewClient(newClient(t, d)) }
	both := transfer.Which{Registry: true, Topic: true}
	// The names of share groups begin with "share".
	cases := map[string]struct {
		change func(group string) error
		stays  bool
	}{
		"reset": {change: func(g string) error { return resetOffsets(t, d, st, transfer.Reset{Group: g}) }},
		"reset of the unused store": {stays: true, change: func(g string) error {
			return resetOffsets(t, d, st, transfer.Reset{Group: g, Store: transfer.Which{Registry: true}})
		}},
		"deletion": {change: func(g string) error { return deleteOffsets(transfer.Deletion{Group: g, From: both}) }},
		"deletion in one of two stores": {stays: true, change: func(g string) error {
			put(t, st, registry.Root("").Group(g).Offset(registry.Partition{Topic: "t", Home: 1}), "1")
			return deleteOffsets(transfer.Deletion{Group: g, From: transfer.Which{Registry: true}})
		}},
		"deletion of the group": {change: func(g string) error {
			_, err := groups.Delete(ctx, st, "", g, groupClient(t, d))
			return err
		}},
		"commit": {stays: true, change: func(g string) error {
			return admin().CommitAllOffsets(ctx, g, kadm.Offsets{"t": {0: {Topic: "t", At: 1}}})
		}},
		"Kafka's reset": {change: func(g string) error {
			s := dial(t, d)
			s.describe(4, g)
			return kerr.ErrorForCode(s.commit(7, g, at{topic: "t"})["t-0"])
		}},
		"Kafka's deletion": {change: func(g string) error {
			_, err := admin().DeleteOffsets(ctx, g, kadm.TopicsSet{"t": {0: {}}})
			return err
		}},
		"Kafka's deletion of the group": {change: func(g string) error {
			_, err := admin().DeleteGroup(ctx, g)
			return err
		}},
		"share":          {stays: true, change: func(string) error { return nil }},
		"share reset":    {change: func(g string) error { return alterShare(t, d, g, 0) }},
		"share deletion": {change: func(g string) error { return groupClient(t, d).DeleteShares(ctx, g, "t") }},
		"share deletion of the group": {change: func(g string) error {
			_, err := admin().DeleteGroup(ctx, g)
			return err
		}},
	}
	create(t, st, "t", 1, 1)
	appendRecords(t, d, "t", 3)
	for group := range cases {
		if strings.HasPrefix(group, "share") {
			must(t, alterShare(t, d, group, 2))
		} else {
			commitOffset(t, d, group, "t", 2)
		}
	}
	must(t, d.Close())
	reuseOffsets(t, cfg)
	d = daemontest.Start(t, cfg)
	st = openStore(t, d)
	appendRecords(t, d, "t", 5)
	wantMarked(t, st, slices.Sorted(maps.Keys(cases))...)

	var left []string
	for _, group := range slices.Sorted(maps.Keys(cases)) {
		if err := cases[group].change(group); err != nil {
			t.Errorf("%s: %v", group, err)
		}
		if cases[group].stays {
			left = append(left, group)
		}
	}
	wantMarked(t, st, left...)
	deleteTopic(t, st, "t")
	wantMarked(t, st)
}

func TestGroupsGoOnWhereTheyWereWhenAnUnmountedDiskReturns(t *testing.T) {
	t.Parallel()
	cfg := few(t)
	d := daemontest.Start(t, cfg)
	st := openStore(t, d)
	create(t, st, "t", 1, 1)
	appendRecords(t, d, "t", 3)
	const key = "/consumers/resting/offsets/t/1-0"
	put(t, st, key, "2")
	put(t, st, "/consumers/reading/offsets/t/1-0", "1")
	logs, away := filepath.Join(cfg.DataDir, "logs"), filepath.Join(cfg.DataDir, "unmounted")
	must(t, d.Close())
	must(t, os.Rename(logs, away))
	d = daemontest.Start(t, cfg)
	st = openStore(t, d)
	awaitEpoch(t, st, "t", 1)
	appendRecords(t, d, "t", 1)
	for _, group := range []string{"reading", "new"} {
		put(t, st, "/consumers/"+group+"/offsets/t/1-0", fmt.Sprint(afterGap+1))
	}

	d, _ = restartAndCheck(t, d, cfg, func() {
		must(t, os.RemoveAll(logs))
		must(t, os.Rename(away, logs))
	})
	st = openStore(t, d)
	if offset := produce(t, producer(t, d), "t", 0, "next"); offset != 3 {
		t.Errorf("the log that has returned goes on at %d", offset)
	}
	adviceIs(t, st, "muster offsets reset new --topic t:0 --to-earliest --execute", "muster offsets reset reading --topic t:0 --to-offset 1 --execute")
	if offset := string(keys(t, st, key)[key].Value); offset != "2" {
		t.Errorf("the offset has become %q", offset)
	}
}

// afterGap is the first offset of the log that replaces a short one.
const afterGap = 2_000_000_000

// The clients would go to the log's end if they were out of range. Those of the older versions know no epochs.
func TestKafkaClientsSkipNothingAfterALogIsLost(t *testing.T) {
	t.Parallel()
	c := startThree(t)
	create(t, c.st, "t", 1, 1)
	appendRecords(t, c.live[1], "t", 4)
	commitOffset(t, c.live[1], "behind", "t", 1)
	commitOffset(t, c.live[1], "at-end", "t", 4)
	must(t, alterShare(t, c.live[1], "share", 2))
	open := func(opts ...kgo.Opt) *kgo.Client {
		return newClient(t, c.live[2], append(opts, kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()))...)
	}
	wantValues := func(name string, k *kgo.Client, want ...string) {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		var got []string
		for len(got) < len(want) && ctx.Err() == nil {
			k.PollFetches(ctx).EachRecord(func(r *kgo.Record) { got = append(got, string(r.Value)) })
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s has read %q, want %q", name, got, want)
		}
	}
	running := map[string]*kgo.Client{}
	for name, versions := range map[string]*kversion.Versions{"0.10.0": kversion.V0_10_0(), "1.0": kversion.V1_0_0(), "current": kversion.Stable()} {
		from := map[string]map[int32]kgo.Offset{"t": {0: kgo.NewOffset().At(0)}}
		running[name] = open(kgo.MaxVersions(versions), kgo.ConsumePartitions(from))
		wantValues(name, running[name], "0", "1", "2", "3")
	}
	for range 2 { // the second loss comes before anybody has committed in the new log
		c.stop(1)
		loseLogs(t, c.cfg[1])
		c.start(1)
		appendRecords(t, c.live[1], "t", 5)
		for name, k := range running {
			wantValues(name, k, "0", "1", "2", "3", "4")
		}
	}
	for _, group := range []string{"behind", "at-end"} {
		wantValues(group, open(kgo.ConsumerGroup(group), kgo.ConsumeTopics("t")), "0", "1", "2", "3", "4")
	}
	wantMarked(t, c.st, "share")
	must(t, alterShare(t, c.live[1], "share", 0))
	wantValues("the share group", newClient(t, c.live[2], kgo.ShareGroup("share"), kgo.ConsumeTopics("t")), "0", "1", "2", "3", "4")
	wait.Until(t, "the status names the lost log", func() bool {
		status := watch.Ask(t.Context(), c.st, "", "").Status
		return status != nil && slices.ContainsFunc(status.Troubles, func(r groups.Report) bool {
			return r.Kind == groups.TroubleLogsReplaced && strings.Contains(r.Why, "t:0")
		})
	})
}

func alterShare(t *testing.T, d *broker.Daemon, group string, start int64) error {
	p := registry.TopicPartition{Topic: "t"}
	failed, err := groupClient(t, d).AlterShares(t.Context(), group, map[registry.TopicPartition]int64{p: start})
	return cmp.Or(err, failed[p])
}

func TestOddGroupNamesDoNotKeepALostLogClosed(t *testing.T) {
	t.Parallel()
	cfg := few(t)
	d := daemontest.Start(t, cfg)
	create(t, openStore(t, d), "t", 1, 1)
	appendRecords(t, d, "t", 1)
	var long []string
	for i := range 20 { // their keys exceed one transaction
		long = append(long, fmt.Sprintf("%02d", i)+strings.Repeat("/", 30_000))
		commitOffset(t, d, long[i], "t", 1)
	}
	for _, group := range []string{"", "a\x00b"} {
		t.Logf("%q: %v", group, dial(t, d).commit(7, group, at{topic: "t", offset: 1}))
	}
	must(t, d.Close())
	reuseOffsets(t, cfg)
	d = daemontest.Start(t, cfg)
	appendRecords(t, d, "t", 1)
	if got := markedGroups(t, openStore(t, d)); !slices.Equal(got, long) {
		t.Errorf("%d groups are marked, want %d", len(got), len(long))
	}
}

func TestLostLogStaysClosedWhileACoordinatorIsDown(t *testing.T) {
	t.Parallel()
	c := startThree(t)
	c.createOffsetsTopic(3, registry.StoreDisk)
	create(t, c.st, "t", 1, 1)
	appendRecords(t, c.live[1], "t", 2)
	group := "g"
	for coordinated(t, c.live[1], group) != 2 {
		group += "g"
	}
	commitOffset(t, c.live[1], group, "t", 7_000_000_002)
	c.stop(1)
	c.stop(2)
	loseLogs(t, c.cfg[1])

	c.start(1)
	answer := dial(t, c.live[1]).ask(reqtest.Usual(kmsg.Produce, 9, reqtest.Target{Topic: "t"})).(*kmsg.ProduceResponse)
	if code := answer.Topics[0].Partitions[0].ErrorCode; code != kerr.KafkaStorageError.Code {
		t.Errorf("a record got the code %d before the offsets were read", code)
	}
	c.leadersAre(-1)
	c.stop(1) // the next start must find the loss again
	c.start(2)
	c.start(1)
	if offset := produce(t, producer(t, c.live[1]), "t", 0, "next"); offset != 9_000_000_000 {
		t.Errorf("the new log begins at %d", offset)
	}
}

func TestTopicThatARestoreBringsBackEmptyReusesNoOffset(t *testing.T) {
	t.Parallel()
	cfg := few(t)
	d := daemontest.Start(t, cfg)
	st := openStore(t, d)
	for _, topic := range []string{"deleted", "lost"} {
		create(t, st, topic, 1, 1)
		appendRecords(t, d, topic, 1)
		put(t, st, "/consumers/"+topic+"/offsets/"+topic+"/1-0", "1")
	}
	var backup strings.Builder
	_, err := registry.Backup(t.Context(), st, "", &backup)
	must(t, err)
	deleteTopic(t, st, "deleted")
	wait.For(t, func() string {
		if _, err := os.Stat(filepath.Join(cfg.DataDir, "logs", "deleted-0")); err == nil {
			return "the log of the deleted topic is still there"
		}
		return ""
	})
	must(t, d.Close())
	must(t, os.RemoveAll(filepath.Join(cfg.DataDir, "etcd")))
	must(t, os.RemoveAll(filepath.Join(cfg.DataDir, "logs", "lost-0")))
	cfg.RecoveryWait.For = registry.NoWait
	_, err = broker.Recover(t.Context(), cfg, strings.NewReader(backup.String()))
	must(t, err)
	d = daemontest.Start(t, cfg)
	for _, topic := range []string{"deleted", "lost"} {
		if offset := produce(t, producer(t, d), topic, 0, "next"); offset != afterGap {
			t.Errorf("the log of topic %s goes on at %d", topic, offset)
		}
	}
	wantMarked(t, openStore(t, d))
}

func TestRestoreFromBeforeALostLogMarksItsGroupsAgain(t *testing.T) {
	t.Parallel()
	cfg := few(t)
	d := daemontest.Start(t, cfg)
	st := openStore(t, d)
	for _, topic := range []string{"kept", "lost"} {
		create(t, st, topic, 1, 1)
		appendRecords(t, d, topic, 2)
		put(t, st, "/consumers/"+topic+"/offsets/"+topic+"/1-0", "2")
	}
	var backup strings.Builder
	_, err := registry.Backup(t.Context(), st, "", &backup)
	must(t, err)
	must(t, d.Close())
	reuseOffsetsOf(t, filepath.Join(cfg.DataDir, "logs", "lost-0"))
	d = daemontest.Start(t, cfg)
	appendRecords(t, d, "lost", 3)
	must(t, d.Close())

	must(t, os.RemoveAll(filepath.Join(cfg.DataDir, "etcd")))
	cfg.RecoveryWait.For = registry.NoWait
	_, err = broker.Recover(t.Context(), cfg, strings.NewReader(backup.String()))
	must(t, err)
	d = daemontest.Start(t, cfg)
	appendRecords(t, d, "kept", 1)
	appendRecords(t, d, "lost", 1)
	wantMarked(t, openStore(t, d), "lost")
}

func TestConsumerThatGoesBackClearsTheMarkOfALostLog(t *testing.T) {
	t.Parallel()
	c := startThree(t)
	create(t, c.st, "t", 1, 1)
	appendRecords(t, c.live[1], "t", 3)
	consume := func(group string, reset consumer.Reset) {
		k, err := consumer.New(consumer.Config{Store: c.st, Group: group, Topics: map[string]int32{"t": 1}, Reset: reset,
			SessionTimeout: daemontest.Timeout, CommitInterval: 20 * time.Millisecond}, func(context.Context, *consumer.Record) error { return nil })
		must(t, err)
		ctx, cancel := context.WithCancel(context.Background())
		var work sync.WaitGroup
		work.Go(func() { _ = k.Run(ctx) }) // an early end shows as an offset that is not committed
		t.Cleanup(func() { cancel(); work.Wait() })
	}
	awaitOffset := func(group, want string) {
		t.Helper()
		key := "/consumers/" + group + "/offsets/t/1-0"
		wait.For(t, func() string {
			if got := string(keys(t, c.st, key)[key].Value); got != want {
				return fmt.Sprintf("%s is %q, want %s", key, got, want)
			}
			return ""
		})
	}
	consume("running", consumer.Smallest)
	awaitOffset("running", "3")
	for group, offset := range map[string]string{"outgrown": "3", "to-start": "9", "to-end": "9"} {
		put(t, c.st, "/consumers/"+group+"/offsets/t/1-0", offset)
	}
	c.stop(1)
	reuseOffsets(t, c.cfg[1])
	c.start(1)
	appendRecords(t, c.live[1], "t", 5)
	doctorNames(t, c.st, "outgrown", "to-end", "to-start")
	consume("outgrown", consumer.Smallest)
	consume("to-start", consumer.Smallest)
	consume("to-end", consumer.Largest)
	for _, group := range []string{"running", "outgrown", "to-start", "to-end"} {
		awaitOffset(group, "5")
	}
	doctorNames(t, c.st)
}

// leadersAre waits until each live daemon names these leaders for the partitions of topic t.
func (c *threeDaemons) leadersAre(want ...int32) {
	c.t.Helper()
	for id, d := range c.live {
		s := dial(c.t, d)
		wait.For(c.t, func() string {
			var got []int32
			res := s.ask(&kmsg.MetadataRequest{Version: 9, Topics: []kmsg.MetadataRequestTopic{{Topic: new("t")}}}).(*kmsg.MetadataResponse)
			for _, p := range res.Topics[0].Partitions {
				got = append(got, p.Leader)
				told := p.ErrorCode == kerr.LeaderNotAvailable.Code && slices.Equal(p.OfflineReplicas, p.Replicas)
				if told != (p.Leader == -1) {
					return fmt.Sprintf("daemon %d describes a partition as %+v", id, p)
				}
			}
			if !slices.Equal(got, want) {
				return fmt.Sprintf("daemon %d names the leaders %v, want %v", id, got, want)
			}
			return ""
		})
	}
}

func TestClosedLogHasNoLeaderAtAnyDaemon(t *testing.T) {
	t.Parallel()
	c := startThree(t)
	create(t, c.st, "t", 2, 1)
	c.leadersAre(1, 1)
	appendRecords(t, c.live[1], "t", 2)
	const state = "/brokers/topics/t/partitions/0/state"
	before := keys(t, c.st, state)[state]
	c.stop(1)
	dir := filepath.Join(c.cfg[1].DataDir, "logs", "t-0")
	obstacle := filepath.Join(dir, "min-leader-epoch") // the daemon reads this file, if it exists
	must(t, os.Mkdir(obstacle, 0o750))
	c.start(1)
	c.leadersAre(-1, 1)
	if _, err := groupClient(t, c.live[2]).ListOffsets(t.Context(), []registry.TopicPartition{{Topic: "t"}}, groupapi.Latest); !errors.Is(err, kerr.KafkaStorageError) {
		t.Errorf("Muster's tools get %v, which does not name the cause", err)
	}

	// The list ends with the daemon's session, and the next session has it again.
	const list = "/cluster/closed_logs/1"
	first := keys(t, c.st, list)[list].Lease
	must(t, c.st.Revoke(t.Context(), first))
	wait.Until(t, "the next session has the list", func() bool { return keys(t, c.st, list)[list].Lease != 0 })
	c.leadersAre(-1, 1)

	must(t, os.Remove(obstacle))
	c.leadersAre(1, 1)
	if offset := produce(t, producer(t, c.live[2]), "t", 0, "next"); offset != 2 {
		t.Errorf("the log goes on at %d", offset)
	}
	if now := keys(t, c.st, state)[state]; now.ModRevision != before.ModRevision {
		t.Errorf("the partition's state has become %s", now.Value)
	}
}

// keepCopy copies the log of partition 0 of topic t, while the daemon is stopped. putBack puts the copy in the log's place.
func keepCopy(t *testing.T, cfg broker.Config) (putBack func()) {
	t.Helper()
	dir, saved := filepath.Join(cfg.DataDir, "logs", "t-0"), filepath.Join(t.TempDir(), "copy")
	must(t, os.CopyFS(saved, os.DirFS(dir)))
	return func() {
		must(t, os.RemoveAll(dir))
		must(t, os.CopyFS(dir, os.DirFS(saved)))
	}
}

// adviceIs waits until the status advises exactly these commands.
func adviceIs(t *testing.T, st registry.Store, want ...string) {
	t.Helper()
	wait.For(t, func() string {
		status := watch.Ask(t.Context(), st, "", "").Status
		if status == nil {
			return "no daemon observes"
		}
		var got []string
		for _, r := range status.Troubles {
			if r.Kind == groups.TroubleLogLost {
				got = append(got, advice.Commands{}.For(r))
			}
		}
		if slices.Sort(got); !slices.Equal(got, want) {
			return fmt.Sprintf("the status advises %q, want %q", got, want)
		}
		return ""
	})
}

// awaitCheck waits until a daemon has compared the offsets with its logs. Its last step deletes
// the note of a former topic, which the test must have written before the start.
func awaitCheck(t *testing.T, st registry.Store) {
	t.Helper()
	wait.Until(t, "the offsets are checked", func() bool { return len(keys(t, st, formerTopicNote)) == 0 })
}

const formerTopicNote = "/cluster/kept/g/5f8a0c86-7a6e-4a3b-9a57-0d3a4f6c1b11/0"

// restartAndCheck restarts a daemon. meanwhile may be nil.
func restartAndCheck(t *testing.T, d *broker.Daemon, cfg broker.Config, meanwhile func()) (*broker.Daemon, registry.Store) {
	t.Helper()
	put(t, openStore(t, d), formerTopicNote, "1")
	must(t, d.Close())
	if meanwhile != nil {
		meanwhile()
	}
	d = daemontest.Start(t, cfg)
	st := openStore(t, d)
	awaitCheck(t, st)
	return d, st
}

func importOffset(t *testing.T, d *broker.Daemon, st registry.Store, in transfer.Import, group string, offset int64) {
	t.Helper()
	in.Lines = []transfer.Line{{Group: group, Topic: "t", Offset: offset}}
	_, err := transfer.Stores{Registry: st, Topic: groupClient(t, d)}.Import(t.Context(), in)
	must(t, err)
}

func TestShorterLogMarksTheGroupsThatHaveReadBeyondIt(t *testing.T) {
	t.Parallel()
	cfg := few(t)
	d := daemontest.Start(t, cfg)
	create(t, openStore(t, d), "t", 1, 1)
	appendRecords(t, d, "t", 2)
	var putBack func()
	d, st := restartAndCheck(t, d, cfg, func() { putBack = keepCopy(t, cfg) })
	appendRecords(t, d, "t", 2)
	put(t, st, "/consumers/in-registry/offsets/t/1-0", "4")
	put(t, st, "/consumers/at-end/offsets/t/1-0", "2")
	commitOffset(t, d, "in-topic", "t", 3)
	commitOffset(t, d, "behind", "t", 1)
	for _, into := range []transfer.Which{{Registry: true}, {Topic: true}} {
		importOffset(t, d, st, transfer.Import{Into: into, OutOfRange: transfer.UseAsGiven}, "imported", 9)
	}
	must(t, resetOffsets(t, d, st, transfer.Reset{Group: "reset", Aim: transfer.ToOffset(9), OutOfRange: transfer.UseAsGiven}))
	d, st = restartAndCheck(t, d, cfg, nil)
	wantMarked(t, st)

	d, st = restartAndCheck(t, d, cfg, putBack)
	wantMarked(t, st, "in-registry", "in-topic")
	doctorNames(t, st, "in-registry", "in-topic")
	adviceIs(t, st, "muster offsets reset in-registry --topic t:0 --to-offset 2 --execute", "muster offsets reset in-topic --topic t:0 --to-offset 2 --execute")

	// A mark that is gone stays so, although the old offset lingers, as it may in a store that the group does not use.
	_, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete("/consumers/in-registry/lost_logs/t/1-0")}})
	must(t, err)
	appendRecords(t, d, "t", 1)
	d, st = restartAndCheck(t, d, cfg, nil)
	adviceIs(t, st, "muster offsets reset in-topic --topic t:0 --to-offset 2 --execute")
	must(t, resetOffsets(t, d, st, transfer.Reset{Group: "in-topic", Aim: transfer.ToOffset(2)}))
	wantMarked(t, st)

	// The same copy loses the same offsets again.
	commitOffset(t, d, "in-topic", "t", 3)
	_, st = restartAndCheck(t, d, cfg, putBack)
	wantMarked(t, st, "in-topic")
}

func TestRestoreFromBeforeAShorterLogMarksItsGroupsAgain(t *testing.T) {
	t.Parallel()
	cfg := few(t)
	d := daemontest.Start(t, cfg)
	create(t, openStore(t, d), "t", 1, 1)
	appendRecords(t, d, "t", 2)
	var putBack func()
	d, st := restartAndCheck(t, d, cfg, func() { putBack = keepCopy(t, cfg) })
	appendRecords(t, d, "t", 3)
	put(t, st, formerTopicNote, "1")
	backUp := func() (restore func()) {
		var backup strings.Builder
		_, err := registry.Backup(t.Context(), st, "", &backup)
		must(t, err)
		return func() {
			must(t, os.RemoveAll(filepath.Join(cfg.DataDir, "etcd")))
			cfg.RecoveryWait.For = registry.NoWait
			_, err := broker.Recover(t.Context(), cfg, strings.NewReader(backup.String()))
			must(t, err)
		}
	}
	restoreWithoutGroups := backUp()
	put(t, st, "/consumers/at-end/offsets/t/1-0", "2")
	put(t, st, "/consumers/beyond/offsets/t/1-0", "3")
	restore := backUp()
	put(t, st, "/consumers/beyond/offsets/t/1-0", "5")
	d, st = restartAndCheck(t, d, cfg, putBack)
	must(t, resetOffsets(t, d, st, transfer.Reset{Group: "beyond", Aim: transfer.ToOffset(2)}))
	d, _ = restartAndCheck(t, d, cfg, putBack) // this time only the registry knows of a loss
	appendRecords(t, d, "t", 4)
	commitOffset(t, d, "later", "t", 4)

	d, st = restartAndCheck(t, d, cfg, restore)
	wantMarked(t, st, "beyond")
	adviceIs(t, st, "muster offsets reset beyond --topic t:0 --to-offset 2 --execute")

	// The registry knows the loss again, although it had no group to mark. So later offsets get no mark.
	d, st = restartAndCheck(t, d, cfg, restoreWithoutGroups)
	put(t, st, "/consumers/newcomer/offsets/t/1-0", "6")
	_, st = restartAndCheck(t, d, cfg, nil)
	wantMarked(t, st)
}

func TestShiftOfAMarkedOffsetSkipsNothingUnasked(t *testing.T) {
	t.Parallel()
	cfg := few(t)
	d := daemontest.Start(t, cfg)
	create(t, openStore(t, d), "t", 1, 1)
	appendRecords(t, d, "t", 2)
	var putBack func()
	d, st := restartAndCheck(t, d, cfg, func() { putBack = keepCopy(t, cfg) })
	for _, group := range []string{"back", "confirmed"} {
		put(t, st, "/consumers/"+group+"/offsets/t/1-0", "5")
	}
	d, st = restartAndCheck(t, d, cfg, putBack)
	appendRecords(t, d, "t", 5)
	for _, n := range []int64{-2, 1} {
		if err := resetOffsets(t, d, st, transfer.Reset{Group: "back", Aim: transfer.ShiftBy(n)}); !errors.Is(err, transfer.ErrRefused) {
			t.Errorf("a shift by %d: %v", n, err)
		}
	}
	wantMarked(t, st, "back", "confirmed")
	must(t, resetOffsets(t, d, st, transfer.Reset{Group: "back", Aim: transfer.ShiftBy(-3)}))
	must(t, resetOffsets(t, d, st, transfer.Reset{Group: "confirmed", Aim: transfer.ShiftBy(0)}))
	wantMarked(t, st)
}

func TestShorterLogIsServedWhileACoordinatorIsDown(t *testing.T) {
	t.Parallel()
	c := startThree(t)
	c.createOffsetsTopic(3, registry.StoreDisk)
	create(t, c.st, "t", 1, 1)
	appendRecords(t, c.live[1], "t", 1)
	c.stop(1)
	putBack := keepCopy(t, c.cfg[1])
	c.start(1)
	appendRecords(t, c.live[1], "t", 2)
	groupAt := func(id int32, name string) string {
		for coordinated(t, c.live[1], name) != id {
			name += "g"
		}
		return name
	}
	down, up, later := groupAt(2, "down"), groupAt(3, "up"), groupAt(2, "later")
	commitOffset(t, c.live[1], down, "t", 3)
	commitOffset(t, c.live[1], up, "t", 3)
	put(t, c.st, formerTopicNote, "1")
	c.stop(1)
	c.stop(2)
	putBack()

	c.start(1)
	appendRecords(t, c.live[1], "t", 5)
	put(t, c.st, "/consumers/newcomer/offsets/t/1-0", "6")
	wait.Until(t, "the group of a live coordinator is marked", func() bool { return slices.Equal(markedGroups(t, c.st), []string{up}) })
	c.start(2)
	commitOffset(t, c.live[1], later, "t", 6)
	wait.Until(t, "the other group is marked", func() bool { return slices.Contains(markedGroups(t, c.st), down) })
	wantMarked(t, c.st, down, up)
}

func TestOffsetFromBeforeALossBringsItsMarkBack(t *testing.T) {
	t.Parallel()
	cfg := few(t)
	d := daemontest.Start(t, cfg)
	st := openStore(t, d)
	create(t, st, "t", 1, 1)
	appendRecords(t, d, "t", 5)
	put(t, st, "/consumers/in-registry/offsets/t/1-0", "4")
	commitOffset(t, d, "in-topic", "t", 4)
	put(t, st, "/consumers/reset-before/offsets/t/1-0", "3")
	must(t, resetOffsets(t, d, st, transfer.Reset{Group: "reset-before"}))
	must(t, d.Close())
	reuseOffsets(t, cfg)
	d = daemontest.Start(t, cfg)
	st = openStore(t, d)
	appendRecords(t, d, "t", 8)
	undo := func(group string) {
		t.Helper()
		c := groupClient(t, d)
		stores := transfer.Stores{Registry: st, Topic: c}
		plan, _, err := stores.PlanUndo(t.Context(), group, c, transfer.UseAsGiven)
		must(t, err)
		must(t, stores.Execute(t.Context(), plan, transfer.Execution{Now: time.Now(), Wait: patience}))
	}
	for _, group := range []string{"in-registry", "in-topic"} {
		must(t, resetOffsets(t, d, st, transfer.Reset{Group: group}))
	}
	wantMarked(t, st)

	for group, store := range map[string]transfer.Which{"in-registry": {Registry: true}, "in-topic": {Topic: true}} {
		undo(group)
		wantMarked(t, st, group)
		undo(group) // back to the log's start
		wantMarked(t, st)
		for _, exported := range []int64{4, 2} { // just before the loss, or earlier
			importOffset(t, d, st, transfer.Import{Into: store}, group, exported)
			wantMarked(t, st, group)
			must(t, resetOffsets(t, d, st, transfer.Reset{Group: group}))
		}
		// These offsets are of the new log.
		importOffset(t, d, st, transfer.Import{Into: store}, group, 7)
		importOffset(t, d, st, transfer.Import{Into: store, Backwards: true}, group, 3)
		must(t, resetOffsets(t, d, st, transfer.Reset{Group: group}))
		undo(group)
		wantMarked(t, st)
	}
	undo("reset-before")
	wantMarked(t, st, "reset-before")
}

// An operator who has restored something waits for this line, even if the daemon has found no log to compare.
func TestComparisonIsAnnouncedWithoutAFoundLog(t *testing.T) {
	t.Parallel()
	const announcement = "the offsets of all groups have been compared with the logs"
	for name, c := range map[string]struct {
		damage func(*testing.T, broker.Config)
		before string // the line of the damage
	}{
		"missing":  {loseLogs, "an empty one takes its place"},
		"replaced": {reuseOffsets, "groups have offsets in a log that is missing"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			cfg := few(t)
			d := daemontest.Start(t, cfg)
			st := openStore(t, d)
			create(t, st, "t", 1, 1)
			appendRecords(t, d, "t", 3)
			put(t, st, "/consumers/g/offsets/t/1-0", "2")
			must(t, d.Close())
			c.damage(t, cfg)

			var log locked.Buffer
			cfg.Logger = slog.New(slog.NewTextHandler(&log, nil))
			daemontest.Start(t, cfg)
			wait.Until(t, "the daemon says that it has looked", func() bool { return log.Contains(announcement) })
			if earlier, _, _ := strings.Cut(log.String(), announcement); !strings.Contains(earlier, c.before) {
				t.Errorf("the daemon says so before %q: %s", c.before, &log)
			}
		})
	}
}

// A restore that lacks a partition moves its log aside, and forgets the log's losses and marks.
func TestLogThatReturnsFromAsideMarksItsGroupsAgain(t *testing.T) {
	t.Parallel()
	cfg := few(t)
	d := daemontest.Start(t, cfg)
	var st registry.Store = openStore(t, d)
	create(t, st, "other", 1, 1)
	commitOffset(t, d, "in-topic", "other", 0) // so the backup has the offsets topic
	var backup strings.Builder
	_, err := registry.Backup(t.Context(), st, "", &backup)
	must(t, err)
	create(t, st, "t", 1, 1)
	appendRecords(t, d, "t", 2)
	var putBack func()
	d, _ = restartAndCheck(t, d, cfg, func() { putBack = keepCopy(t, cfg) })
	appendRecords(t, d, "t", 3)
	commitOffset(t, d, "in-topic", "t", 5)
	d, st = restartAndCheck(t, d, cfg, putBack)
	wantMarked(t, st, "in-topic")
	appendRecords(t, d, "t", 4)
	topicKey := registry.Root("").Topic("t")
	topic := keys(t, st, topicKey)[topicKey]
	must(t, d.Close())

	must(t, os.RemoveAll(filepath.Join(cfg.DataDir, "etcd")))
	cfg.RecoveryWait.For = registry.NoWait
	_, err = broker.Recover(t.Context(), cfg, strings.NewReader(backup.String()))
	must(t, err)
	st = openStore(t, daemontest.Start(t, cfg))
	wantMarked(t, st)
	put(t, st, "/consumers/imported/offsets/t/1-0", "5") // after the daemon's start, but before the log's return
	put(t, st, topicKey, string(topic.Value))
	wait.For(t, func() string {
		if got := markedGroups(t, st); !slices.Equal(got, []string{"imported", "in-topic"}) {
			return fmt.Sprintf("the groups %q are marked", got)
		}
		return ""
	})
}

func TestGapOfAReplacedLogIsNoLag(t *testing.T) {
	t.Parallel()
	cfg := few(t)
	d := daemontest.Start(t, cfg)
	create(t, openStore(t, d), "t", 1, 1)
	appendRecords(t, d, "t", 4)
	commitOffset(t, d, "g", "t", 4)
	must(t, alterShare(t, d, "share", 0))
	must(t, d.Close())
	must(t, os.RemoveAll(filepath.Join(cfg.DataDir, "logs", "t-0")))
	p := registry.TopicPartition{Topic: "t"}
	wantLag := func(when string, want int64) {
		t.Helper()
		offsets := []int64{0, 4, afterLoss - 1, afterLoss}
		ends, err := groupClient(t, d).Ends(t.Context(), []registry.TopicPartition{p}, func(registry.TopicPartition) []int64 { return offsets }, nil)
		must(t, err)
		for _, offset := range append(offsets, 7) { // the last one is not announced
			if lag := ends.Lag(p, offset); lag != want {
				t.Errorf("%s, the lag from offset %d is %d, want %d", when, offset, lag, want)
			}
		}
	}
	d = daemontest.Start(t, cfg)
	wantLag("without a record", 0)
	appendRecords(t, d, "t", 3)
	wantLag("with three records", 3)
	wait.For(t, func() string {
		if got := groupClient(t, d).DescribeShares(t.Context(), 0, "share")["share"]; got.Err != nil || got.Partitions[p].Lag != 3 {
			return fmt.Sprintf("the share group has %+v", got)
		}
		return ""
	})

	var below kadm.Offsets
	below.AddOffset("t", 0, afterLoss+1, -1)
	_, err := kadm.NewClient(newClient(t, d)).DeleteRecords(t.Context(), below)
	must(t, errors.Join(err, d.Close()))
	d = daemontest.Start(t, cfg)
	wantLag("when the gap's segment is gone", 3)
}
