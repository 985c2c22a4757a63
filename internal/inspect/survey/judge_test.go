package survey

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
	"github.com/muster-io/muster/internal/oldzk/extra"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// A world has the facts about the group g, which reads the one partition of the topic t. The log
// of that partition has the offsets 10 to 99. A daemon with --zookeeper-from runs.
type world struct{ facts }

// A fact changes a world.
type fact func(*world)

var partition = registry.TopicPartition{Topic: "t"}

// The zxids of a group's life in ZooKeeper.
const zxidJoin, zxidCommit, zxidLeave, zxidLate = 1, 2, 3, 4

func newWorld(given ...fact) *world {
	w := &world{facts{
		now:       time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC),
		idleAfter: time.Hour,
		estate:    cutover.In("").Parse(nil),
		cluster:   "this",
		old:       &oldTree{groups: map[string]*oldGroup{}, topics: map[string]bool{"t": true}},
		muster:    map[string]*musterGroup{},
		kafka: kafkaFacts{
			asked:     true,
			retention: upstreaminfo.Retention{Minutes: longRetention},
			groups:    map[string]*kafkaGroup{"g": {described: true, hold: &groupapi.Hold{}}},
			offsets:   map[string]map[registry.TopicPartition]int64{"g": nil},
			topics:    map[string]kafkaTopic{"t": {partitions: 1}},
			starts:    map[registry.TopicPartition]int64{partition: 10},
			ends:      map[registry.TopicPartition]int64{partition: 100},
		},
	}}
	w.estate.Sources[1], w.estate.Coordinated = "zk:2181", true
	for _, change := range given {
		change(w)
	}
	return w
}

func (w *world) inZooKeeper() *oldGroup {
	if w.old.groups["g"] == nil {
		w.old.groups["g"] = &oldGroup{name: "g", membersKnown: true, membersChanged: zxidLeave}
	}
	return w.old.groups["g"]
}

func (w *world) atMuster() *musterGroup {
	if w.muster["g"] == nil {
		description := &groups.Description{Partitions: []groups.Row{{Topic: "t"}}}
		w.muster["g"] = &musterGroup{Facts: &groups.Facts{Group: "g", Kind: groups.KindRegistry, State: groups.StateEmpty, Description: description}}
	}
	return w.muster["g"]
}

func all(given ...fact) fact {
	return func(w *world) {
		for _, change := range given {
			change(w)
		}
	}
}

// The facts of ZooKeeper.

func oldOffset(offset int64) fact {
	return func(w *world) {
		g := w.inZooKeeper()
		g.offsets = map[registry.TopicPartition]int64{partition: offset}
		g.written, g.writtenAt = zxidCommit, new(w.now.Add(-24*time.Hour))
	}
}

// oldCommit is a commit that came after the last member and after the take.
func oldCommit(offset int64, age time.Duration) fact {
	return all(oldOffset(offset), func(w *world) {
		w.inZooKeeper().written, w.inZooKeeper().writtenAt = zxidLate, new(w.now.Add(-age))
	})
}

func oldConsumer(client, topic string) fact {
	return func(w *world) {
		g, subscription := w.inZooKeeper(), registry.ConsumerRecord{Pattern: registry.PatternStatic, Subscription: map[string]int32{topic: 1}}
		g.members = append(g.members, oldMember{host: "old", client: client, registration: subscription, created: zxidJoin, createdAt: w.now.Add(-48 * time.Hour)})
	}
}

func ownNode(w *world) {
	w.inZooKeeper().extra.Nodes = []extra.Node{{Path: "/consumers/g/own", Value: []byte("7"), Stat: zk.Stat{Mtime: 1}}}
}

func deniedNode(w *world)      { w.inZooKeeper().denial = errors.New("/consumers/g/ids") }
func unreadableNode(w *world)  { w.inZooKeeper().unreadable = []error{errors.New("bad node")} }
func zooKeeperUnread(w *world) { w.old, w.estate.Counted = nil, true }

func foreignBlocker(w *world) {
	w.inZooKeeper().blocker, w.inZooKeeper().blockerName = true, cutover.BlockerName("other")
}

// The facts of Muster.

func registryOffset(offset int64) fact {
	return func(w *world) {
		g := w.atMuster()
		g.inRegistry, g.Lag = 1, new(100-offset)
		g.Description.Partitions[0].InRegistry, g.Description.Partitions[0].Offset = &offset, &offset
	}
}

func member(client string) fact {
	return func(w *world) {
		g := w.atMuster()
		g.Members, g.State = g.Members+1, groups.StateStable
		g.Description.Members = append(g.Description.Members, groups.Member{ID: "m", Host: "new", ZooKeeperClient: client, Subscription: map[string]int32{"t": 1}})
	}
}

func phase(name string) fact { return func(w *world) { w.atMuster().Migration = name } }
func waiting(w *world)       { w.atMuster().State = groups.StateWaiting }

func reader(w *world) {
	w.atMuster().unregistered = keys.Unregistered{LastCommit: w.now, Nodes: map[registry.Partition]keys.OffsetNode{}}
}

// The facts of the cut-over's keys.

func recordedTake(w *world) {
	w.estate.Records["g"] = cutover.Record{State: cutover.Here, Zxid: zxidCommit, Timestamp: fmt.Sprint(w.now.Add(-2 * time.Hour).UnixMilli())}
	w.estate.Moves["g"] = []cutover.Handover{{Time: w.now, From: cutover.ZooKeeper, To: cutover.Muster}}
	w.inZooKeeper().blocker, w.inZooKeeper().blockerName = true, cutover.BlockerName("this")
}

func copies(change func(*cutover.Copies)) fact {
	return func(w *world) {
		c := w.estate.Copies["g"]
		c.Version, c.Inspected = 1, true
		change(&c)
		w.estate.Copies["g"] = c
	}
}

func findings(cause cutover.Cause) (f cutover.Findings) {
	f.Add(cutover.Range{Topic: "t", From: 50, To: 60, Cause: cause, Warning: firstWarning})
	return f
}

// The revisions at which the copier has first listed two dangers.
const firstWarning, laterWarning = 7, 8

// laterDoubt and laterLoss turn the doubt, or the last move, into one that only looks like the first.
var (
	laterDoubt = copies(func(c *cutover.Copies) { c.Doubts.Ranges[0].Warning = laterWarning })
	laterLoss  = copies(func(c *cutover.Copies) { c.Moves[len(c.Moves)-1].Ranges[0].Warning = laterWarning })
	// unforeseenLoss turns the last move into one of which the copier has not warned.
	unforeseenLoss = copies(func(c *cutover.Copies) { c.Moves[len(c.Moves)-1].Ranges[0].Warning = 0 })
)

// pastEnd is the doubt about an offset past the end of the log.
var pastEnd = all(doubt(cutover.OutsideLog), copies(func(c *cutover.Copies) { c.Doubts.Ranges[0].PastEnd = true }))

// unlisted adds partitions that are only counted.
func unlisted(cause cutover.Cause, of func(*cutover.Copies) *cutover.Findings) fact {
	return copies(func(c *cutover.Copies) { of(c).Causes[cause] += 5 })
}

func ofDoubts(c *cutover.Copies) *cutover.Findings   { return &c.Doubts }
func ofLastMove(c *cutover.Copies) *cutover.Findings { return &c.Moves[len(c.Moves)-1].Findings }

func operatorsClockAhead(w *world) { w.estate.Accepted["g"][0].Time = time.Unix(3600, 0) }

func recordedReturn(w *world) {
	w.estate.Records["g"] = cutover.Record{State: cutover.There, Returned: true, Timestamp: "1"}
	w.estate.Moves["g"] = []cutover.Handover{{From: cutover.ZooKeeper, To: cutover.Muster}, {From: cutover.Muster, To: cutover.ZooKeeper}}
}

// returnedWithoutOffset is a return to ZooKeeper at which a partition had records and no offset.
func returnedWithoutOffset(w *world) {
	recordedReturn(w)
	w.estate.Moves["g"][1].Time = w.now
	w.estate.Moves["g"][1].Findings = findings(cutover.NoOffset)
}

// addedPartition gives the topic a second partition, whose log ends at end.
func addedPartition(end int64) fact {
	return func(w *world) {
		added := registry.TopicPartition{Topic: "t", Number: 1}
		w.kafka.topics["t"] = kafkaTopic{partitions: 2}
		w.kafka.starts[added] = 0
		w.kafka.ends[added] = end
	}
}

// readsFromKafka says that the group's last members had offsets.storage=kafka, and have come to the given offset.
func readsFromKafka(offset int64) fact {
	return all(kafkaOffset(offset), func(w *world) { w.atMuster().Description.Partitions[0].Offset = &offset })
}

func failedSince(revision int64) fact {
	return all(failedCopy, copies(func(c *cutover.Copies) { c.ProblemSince = revision }))
}

func beganToRead(at time.Time) fact {
	return copies(func(c *cutover.Copies) { c.Reading.Began = map[string]time.Time{"t": at} })
}

func storedBypass(w *world) {
	b := cutover.Bypass{From: cutover.ZooKeeper}
	b.AddBypassed("t", 0, 50, 70)
	w.estate.Bypasses["g"] = []cutover.Bypass{b}
}

var untracked = copies(func(c *cutover.Copies) { c.Untracked = true })

func doubt(cause cutover.Cause) fact {
	return copies(func(c *cutover.Copies) { c.Doubts = findings(cause) })
}

// movedToKafka is a recorded move, which is intact if there is no cause.
func movedToKafka(cause cutover.Cause) fact {
	return copies(func(c *cutover.Copies) {
		move := cutover.Handover{Time: time.Unix(int64(1+len(c.Moves)), 0), Revision: 9, From: cutover.Muster, To: cutover.Kafka}
		if cause != "" {
			move.Findings = findings(cause)
		}
		c.AtKafka, c.Moves = true, append(c.Moves, move)
	})
}

func report(r cutover.Report) fact { return func(w *world) { w.estate.Reports["g"] = r } }
func pending(w *world)             { w.estate.Pending["g"] = true }
func withoutFlag(w *world)         { clear(w.estate.Sources) }

func ignored(w *world) {
	pattern, _ := cutover.ParsePattern("g")
	w.estate.Ignored = append(w.estate.Ignored, pattern)
}

// The facts of Kafka.

func kafkaOffset(offset int64) fact {
	return func(w *world) {
		w.kafka.offsets["g"] = map[registry.TopicPartition]int64{partition: offset}
		if g := w.muster["g"]; g != nil {
			g.Description.Partitions[0].InTopic = &offset
		}
	}
}

func kafkaClient(w *world) { w.kafka.groups["g"].addMember("/10.0.0.1") }
func held(w *world)        { w.kafka.groups["g"].held, w.kafka.groups["g"].hold.Held = true, true }
func deniedGroup(w *world) { w.kafka.groups["g"].denial = "no right on g" }

// enforced makes the daemons enforce ACLs. If user is not empty, it has a network, and may read the resources.
func enforced(user string, readable ...access.Resource) fact {
	return func(w *world) {
		ctx, st := context.Background(), memory.New()
		editor := &access.Editor{Store: st, Table: access.NewTable("")}
		editor.CatchUp = func(ctx context.Context, _ int64) (err error) {
			editor.Table, err = access.Load(ctx, st, "")
			return err
		}
		var err error
		if user != "" {
			err = editor.ChangeUser(ctx, user, func(u *access.User, _ bool) (bool, error) {
				u.Networks = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
				return true, nil
			})
		}
		for _, r := range readable {
			err = errors.Join(err, editor.CreateACLs(ctx, []access.ACL{{Principal: access.UserPrefix + user, Host: "*", Operation: access.Read, Resource: r}}))
		}
		if err != nil {
			panic(err)
		}
		w.rights = newRights(editor.Table)
	}
}

func excludedTopic(w *world) {
	w.kafka.topics["t"] = kafkaTopic{partitions: 1, denial: "t is left out", excluded: true}
}

func deniedTopic(w *world) { w.kafka.topics["t"] = kafkaTopic{partitions: 1, denial: "no right on t"} }

// The stages of an ordinary cut-over.
var (
	resting     = oldOffset(50)
	running     = all(resting, oldConsumer(keys.ClientJVM, "t"))
	taken       = all(resting, recordedTake, registryOffset(50), copies(func(*cutover.Copies) {}))
	runningHere = all(taken, member(keys.ClientJVM))
	dual        = all(taken, phase(registry.StorageDual), kafkaOffset(50))
	migrated    = all(taken, phase(registry.StorageTopic), kafkaOffset(50))
)

// A verdict is a case of the survey: facts in, and a group's row out.
type verdict struct {
	name  string
	given fact
	at    Place
	kinds string // of the obstacles, the gravest first
	next  string
	says  string // a part of the first obstacle's What and Do
	// needs is "zookeeper", or the beginning of the reason why the group needs Muster.
	needs string
	idle  bool
	moves string // the results; a possible move has a question mark, and one that fails an exclamation mark
}

const (
	take, migrate, release, verify = "muster cutover take g", "muster offsets migrate g", "muster offsets release g", "muster cutover verify g"
	zookeeper, consumers, lasting  = "zookeeper", "has consumers", "lacks its offsets"
)

var ordinarySteps = []verdict{
	{name: "resting in ZooKeeper", given: resting, at: AtZooKeeper, next: take, needs: zookeeper, idle: true},
	{name: "running in ZooKeeper", given: running, at: AtZooKeeper, next: "roll to Muster", needs: zookeeper},
	{name: "first roll", given: all(running, member(keys.ClientJVM), waiting), at: Split, next: "finish the roll to Muster", needs: zookeeper},
	{name: "end of the first roll", given: all(resting, member(keys.ClientJVM), waiting), at: AtZooKeeper, next: "wait: it moves by itself", needs: zookeeper},
	{name: "taken", given: taken, at: AtMuster, next: migrate, idle: true, moves: "intact"},
	{name: "running at Muster", given: runningHere, at: AtMuster, next: migrate, needs: consumers, moves: "intact"},
	{name: "only a stray", given: all(taken, oldConsumer(keys.ClientJVM, "t")), at: Split, next: "stop the consumers in ZooKeeper, or muster cutover return g", needs: zookeeper, moves: "intact"},
	{name: "only a stray, after migrate", given: all(migrated, oldConsumer(keys.ClientJVM, "t")), at: Split, next: "stop the consumers in ZooKeeper, unless you are rolling back", needs: zookeeper, moves: "intact"},
	{name: "stray in ZooKeeper", given: all(runningHere, oldConsumer(keys.ClientJVM, "t")), at: Split, next: "stop the consumers in ZooKeeper, unless you are rolling back", needs: zookeeper, moves: "intact"},
	{name: "dual and running", given: all(dual, member(keys.ClientJVM), held), at: AtMuster, next: "roll to Kafka", needs: consumers, moves: "intact"},
	{name: "dual and resting", given: dual, at: AtMuster, next: "start at Kafka", idle: true, moves: "intact"},
	{name: "second roll", given: all(dual, member(keys.ClientJVM), held, kafkaClient), at: Split, next: "finish the roll to Kafka", needs: consumers, moves: "intact"},
	{name: "roll back", given: all(dual, movedToKafka(""), member(keys.ClientJVM), kafkaClient), at: Split, next: "finish the roll back to Muster", needs: consumers, moves: "intact intact"},
	{name: "running at Kafka", given: all(dual, movedToKafka(""), kafkaClient), at: AtKafka, moves: "intact intact"},
	{name: "migrated", given: migrated, at: AtMuster, next: "start at Kafka", idle: true, moves: "intact"},
	{name: "migrated by hand", given: all(registryOffset(50), phase(registry.StorageTopic), kafkaOffset(50), withoutFlag), at: AtKafka, idle: true},
	{name: "resting at Kafka", given: all(dual, movedToKafka(""), kafkaOffset(70)), at: AtKafka, idle: true, moves: "intact intact"},
	{name: "resting at Kafka without a migration", given: all(taken, movedToKafka(""), kafkaOffset(70)), at: AtKafka, idle: true, moves: "intact intact"},
	{name: "born at Muster in a cut-over", given: all(registryOffset(50), counted, copies(func(*cutover.Copies) {})), at: AtMuster, next: migrate, idle: true},
	{name: "reader between two sessions", given: all(dual, reader, func(w *world) { w.atMuster().unregistered.Until = w.now.Add(time.Minute) }),
		at: AtMuster, next: "stop all, then wait: a reader counts until 2027-01-01T00:01:01Z", needs: consumers, moves: "intact"},
	{name: "a topic stays deleted", given: all(taken, phase(registry.StorageDual), func(w *world) { w.kafka.topics["t"] = kafkaTopic{} }),
		at: AtMuster, next: "start at Kafka", idle: true, moves: "intact"},
	{name: "born at Kafka", given: all(kafkaOffset(50), kafkaClient), at: AtKafka},
	{name: "has only looked at Kafka", given: all(visited, func(w *world) { w.atMuster() }), at: AtKafka, idle: true},
	{name: "born at Muster", given: registryOffset(50), at: AtMuster, next: migrate, needs: "has offsets only", idle: true},
	{name: "born at Muster without the flag", given: all(registryOffset(50), withoutFlag), at: AtMuster, next: migrate, needs: "has offsets only", idle: true},
	{name: "reader in phase registry", given: all(taken, reader), at: AtMuster, next: "stop all, then " + migrate, needs: consumers, moves: "intact"},
	{name: "reader in phase dual", given: all(dual, reader, held), at: AtMuster, next: "stop all, then " + release, needs: consumers, moves: "intact"},
	{name: "hold after a reader", given: all(dual, reader, held, func(w *world) { w.atMuster().unregistered.LastCommit = time.Time{} }),
		at: AtMuster, next: release, idle: true, moves: "intact"},
	{name: "no logs", given: all(taken, func(w *world) { w.atMuster().Description.Partitions[0].NoLog = true }), at: AtMuster, idle: true, moves: "intact"},
	{name: "no Kafka", given: all(taken, func(w *world) { w.kafka.absent = true }), at: AtMuster, idle: true, moves: "intact"},
	{name: "old brokers", given: all(running, func(w *world) { w.kafka.tooOld = "old" }), at: AtZooKeeper, next: "upgrade the brokers first", needs: zookeeper},
	{name: "stranded", given: all(resting, pending, withoutFlag), at: AtZooKeeper, next: "restart the daemons with --zookeeper-from", needs: zookeeper, idle: true},
	{name: "ZooKeeper not read", given: all(pending, zooKeeperUnread), at: AtZooKeeper, next: "restart the daemons with --zookeeper-from", needs: zookeeper, idle: true},
	{name: "ignored", given: all(resting, ignored), at: AtZooKeeper, next: take, idle: true},
	{name: "own layout at Muster", given: all(taken, func(w *world) { w.atMuster().ownLayout = true }), at: AtMuster, next: migrate, needs: "keeps its offsets", idle: true, moves: "intact"},
}

var eachObstacle = []verdict{
	{name: "unreadable node", given: all(resting, unreadableNode), at: AtZooKeeper, kinds: Unreadable, says: "bad node", next: "repair the node", needs: zookeeper},
	{name: "foreign blocker", given: all(resting, foreignBlocker), at: AtZooKeeper, kinds: ForeignBlocker, says: "at the other one, and run " + take,
		next: "if it belongs here, " + take, needs: zookeeper},
	{name: "denied node before the move", given: all(resting, deniedNode), at: AtZooKeeper, kinds: NodeDenied, says: "must write /consumers/g/ids",
		next: "open the nodes' ACLs", needs: zookeeper, idle: true},
	{name: "denied node after the move", given: all(taken, deniedNode), at: AtMuster, kinds: NodeDenied, says: "setAcl", next: migrate, idle: true, moves: "intact"},
	{name: "refused move", given: all(resting, report(cutover.Report{Blocked: "too large"})), at: AtZooKeeper, kinds: Refused, says: "too large",
		next: "remove the cause", needs: zookeeper, idle: true},
	{name: "Muster and Kafka both read", given: all(runningHere, movedToKafka(""), kafkaClient), at: Split, kinds: ReadTwice, says: "at Muster and those at Kafka read",
		next: "stop the consumers at Muster, or those at Kafka", needs: consumers, moves: "intact intact"},
	{name: "a reader and Kafka both read", given: all(taken, reader, movedToKafka(""), kafkaClient), at: Split, kinds: ReadTwice, says: "come twice",
		next: "stop the consumers at Muster, or those at Kafka", needs: consumers, moves: "intact intact"},
	{name: "ZooKeeper and Kafka both read", given: all(running, kafkaClient), at: Split, kinds: ReadTwice, says: "in ZooKeeper and those at Kafka read",
		next: "stop the consumers at Kafka", needs: zookeeper, moves: "unknown"},
	{name: "commits to a second address", given: all(runningHere, func(w *world) { w.atMuster().secondAddress = "m commits to Kafka" }),
		at: AtMuster, kinds: SecondAddress, says: "m commits to Kafka", next: kafkagroup.BothAddresses, needs: consumers, moves: "intact"},
	{name: "stalled under a hold", given: all(dual, member("pykafka"), held, func(w *world) { w.atMuster().Stalls = []groups.Stall{{Member: "m"}} }),
		at: AtMuster, kinds: SecondAddress, says: "unless it hangs", next: kafkagroup.BothAddresses, needs: consumers, moves: "intact"},
	{name: "old offset before the log", given: oldOffset(5), at: AtZooKeeper, kinds: OutsideLog, says: "its log starts at 10", next: "check auto.offset.reset", needs: zookeeper, idle: true},
	{name: "old offset past the log", given: oldOffset(101), at: AtZooKeeper, kinds: OutsideLog, says: "its log ends at 100", next: "check auto.offset.reset", needs: zookeeper, idle: true},
	{name: "late commit", given: all(taken, oldCommit(60, 2*time.Hour)), at: AtMuster, kinds: LateCommits, says: "stop it, run " + take,
		next: "stop the reader, then " + take, needs: zookeeper, moves: "intact"},
	{name: "late commit beside members", given: all(runningHere, oldCommit(60, time.Minute)), at: Split, kinds: LateCommits, says: "reads records twice",
		next: "stop the reader in ZooKeeper", needs: zookeeper, moves: "intact"},
	{name: "late commit of a migrating job", given: all(dual, oldCommit(60, 2*time.Hour)), at: AtMuster, kinds: LateCommits, says: "before its next run",
		next: "start at Muster", needs: zookeeper, moves: "intact"},
	{name: "denied topic", given: all(resting, deniedTopic), at: AtZooKeeper, kinds: HiddenTopic, says: "no right on t", next: "grant the rights on the topic", needs: zookeeper, idle: true},
	{name: "excluded topic", given: all(resting, excludedTopic), at: AtZooKeeper, kinds: HiddenTopic, says: "left out", next: "add the topic to --kafka-topics", needs: zookeeper, idle: true},
	{name: "denied topic at Muster", given: all(taken, deniedTopic), at: AtMuster, kinds: HiddenTopic, says: "Describe and Read", next: "grant the rights on the topic",
		needs: "has offsets only", idle: true, moves: "intact"},
	{name: "denied group", given: all(resting, deniedGroup), at: AtZooKeeper, kinds: GroupDenied, says: "no right on g", next: "grant the rights on the group", needs: zookeeper, idle: true},
	{name: "no user for old consumers", given: all(resting, enforced("")), at: AtZooKeeper, kinds: MissingACLs,
		says: "muster users create old-clients --network NETWORK", next: "grant the ACLs", needs: zookeeper, idle: true},
	{name: "no right on the group", given: all(resting, enforced("shop", access.Topic("t"))), at: AtZooKeeper, kinds: MissingACLs,
		says: "muster acls create --user shop --operation read --group g (old producers also need --operation write", next: "grant the ACLs", needs: zookeeper, idle: true},
	{name: "no right on the topic", given: all(resting, enforced("shop", access.Group("g"))), at: AtZooKeeper, kinds: MissingACLs,
		says: "muster acls create --user shop --operation read --topic t", next: "grant the ACLs", needs: zookeeper, idle: true},
	{name: "no right on the topic after the roll", given: all(runningHere, enforced("shop", access.Group("g"))), at: AtMuster, kinds: MissingACLs,
		says: "muster acls create --user shop --operation read --topic t", next: "grant the ACLs", needs: consumers, moves: "intact"},
	{name: "straight to Kafka", given: all(resting, kafkaClient, kafkaOffset(70)), at: AtKafka, kinds: Bypassed,
		says: "--topic t:0 --to-offset 50 --execute g, but first run " + take, next: verify, moves: "unknown!"},
	{name: "to Kafka without a copy", given: all(registryOffset(50), withoutFlag, kafkaClient), at: AtKafka, kinds: Bypassed,
		says: "--execute g; to end this finding, run muster cutover accept --finding bypassed g", next: verify, moves: "unknown!"},
	{name: "a job has run at Kafka", given: all(resting, kafkaOffset(70), visited), at: AtZooKeeper, kinds: Bypassed + " " + KafkaAhead, says: "50 to 69",
		next: verify, needs: zookeeper, idle: true, moves: "unknown!"},
	{name: "a job has run at Kafka, and ZooKeeper is not read", given: all(pending, zooKeeperUnread, withoutFlag, kafkaOffset(70), visited), at: AtZooKeeper, kinds: Bypassed,
		says: "1 partition, whose offsets are unknown", next: "restart the daemons with --zookeeper-from", needs: zookeeper, idle: true, moves: "unknown!"},
	{name: "stale node", given: all(resting, recordedTake, brokerInZooKeeper, copies(func(*cutover.Copies) {})), at: AtMuster, kinds: StaleNode,
		says: "reset --topic t:0 --to-earliest", idle: true, moves: "intact"},
	{name: "other topics at Kafka", given: all(taken, kafkaClient, failedCopy, copies(func(c *cutover.Copies) { c.Shared = true })), at: AtMuster, kinds: NotCopied,
		says: "at Muster and at Kafka", next: "stop all, then " + migrate, needs: lasting, moves: "intact unknown?"},
	{name: "ignored and running", given: all(runningHere, ignored, doubt(cutover.NoCopy)), at: AtMuster, kinds: NotCopied, says: "ignore --undo",
		next: migrate, needs: consumers, moves: "intact unknown?"},
	{name: "Kafka ahead of ZooKeeper", given: all(resting, kafkaOffset(70)), at: AtZooKeeper, kinds: KafkaAhead, says: "20 records ahead",
		next: "find who commits to Kafka", needs: zookeeper, idle: true, moves: "unknown?"},
	{name: "Kafka ahead of the registry", given: all(taken, kafkaOffset(70)), at: AtMuster, kinds: KafkaAhead, says: "which offsets count when you run " + migrate,
		next: "find who commits to Kafka", idle: true, moves: "intact"},
	{name: "a stopped group has committed to Kafka alone", given: all(taken, held, readsFromKafka(70)), at: AtMuster, kinds: KafkaAhead, says: "20 records ahead",
		next: "find who commits to Kafka", idle: true, moves: "intact"},
	{name: "a running group commits to Kafka alone", given: all(runningHere, held, readsFromKafka(70)), at: AtMuster, next: migrate, needs: consumers, moves: "intact"},
	{name: "a partition is added in ZooKeeper", given: all(resting, addedPartition(7)), at: AtZooKeeper, kinds: NoOffset,
		says: take + "; unless they are newer than its last commit, then run muster offsets reset --topic t:1 --to-earliest", next: take, needs: zookeeper, idle: true},
	{name: "an empty partition is added in ZooKeeper", given: all(resting, addedPartition(0)), at: AtZooKeeper, next: take, needs: zookeeper, idle: true},
	{name: "a partition is added beside consumers in ZooKeeper", given: all(running, addedPartition(7)), at: AtZooKeeper, next: "roll to Muster", needs: zookeeper},
	{name: "a return without an offset", given: all(running, returnedWithoutOffset), at: AtZooKeeper, kinds: Skipped, says: "no-offset",
		next: "roll to Muster", needs: zookeeper, moves: "intact unknown!"},
	{name: "Kafka behind the registry", given: all(taken, kafkaOffset(30)), at: AtMuster, kinds: NotCopied, says: "smaller ones", next: migrate, needs: lasting, moves: "intact"},
	{name: "two kinds of client", given: all(running, oldConsumer("pykafka", "t")), at: AtZooKeeper, kinds: CannotMix + " " + CannotRoll, says: "different rules",
		next: "separate the clients", needs: zookeeper},
	{name: "a client that cannot wait", given: all(resting, oldConsumer("pykafka", "t")), at: AtZooKeeper, kinds: CannotRoll, says: "this one has: pykafka",
		next: "stop all, then start at Muster", needs: zookeeper},
	{name: "own layout", given: all(resting, ownNode), at: AtZooKeeper, kinds: OwnLayout, says: "/consumers/g/own", next: take, needs: zookeeper, idle: true},
	{name: "own layout in use", given: all(oldCommit(50, time.Minute), ownNode), at: AtZooKeeper, kinds: OwnLayout, says: "copies them unchanged",
		next: "stop all, then " + take, needs: zookeeper},
	{name: "reader in ZooKeeper", given: oldCommit(50, time.Minute), at: AtZooKeeper, kinds: NotRegistered, says: "without registering",
		next: "stop all, then start at Muster", needs: zookeeper},
	{name: "different subscriptions", given: all(running, oldConsumer(keys.ClientJVM, "u")), at: AtZooKeeper, kinds: DifferentTopics, says: "t; u", next: "roll to Muster", needs: zookeeper},
	{name: "a topic that only waiting members want", given: all(running, report(cutover.Report{Unread: []string{"u"}})), at: AtZooKeeper, kinds: DifferentTopics,
		says: "only one side reads", next: cutover.MoveTogether, needs: zookeeper},
	{name: "no copier", given: all(taken, func(w *world) { clear(w.estate.Copies) }), at: AtMuster, kinds: NotCopied, says: "no daemon has copied them",
		next: "remove the cause", needs: lasting, moves: "intact unknown?"},
	{name: "failed copy", given: all(taken, failedCopy), at: AtMuster, kinds: NotCopied, says: "Kafka is down", next: "remove the cause", needs: lasting, moves: "intact unknown?"},
	{name: "failed copy beside members", given: all(runningHere, failedCopy), at: AtMuster, kinds: NotCopied, says: "may skip", next: migrate, needs: consumers, moves: "intact unknown?"},
	{name: "expired offsets", given: all(taken, phase(registry.StorageDual)), at: AtMuster, kinds: MissingAtKafka, says: "1 partition",
		next: "muster cutover recommit g", needs: lasting, moves: "intact"},
	{name: "expired offsets under a hold", given: all(runningHere, phase(registry.StorageDual), held), at: AtMuster, kinds: MissingAtKafka, says: "written: stop all, then",
		next: "stop all, then muster cutover recommit g", needs: consumers, moves: "intact"},
	{name: "hold without consumers", given: all(dual, held, kafkaClient), at: AtKafka, kinds: StillHeld, says: "and run " + release, next: release, moves: "intact"},
	{name: "hold after a daemon's restart", given: all(dual, held, kafkaClient), at: AtKafka, kinds: StillHeld, says: "after a daemon's restart", next: release, moves: "intact"},
	{name: "ordinary copies", given: all(taken, ordinaryCopies, retentionOf(60)), at: AtMuster, kinds: MayExpire, says: "version 4",
		next: migrate, needs: lasting, moves: "intact"},
	{name: "plain marks", given: all(taken, copies(func(c *cutover.Copies) { c.PlainMarks = true })), at: AtMuster, kinds: PlainMarks, says: "when all are upgraded",
		next: migrate, needs: "has offsets in Kafka on which", idle: true, moves: "intact"},
	{name: "too many topics", given: all(taken, untracked), at: AtMuster, kinds: Untracked, says: "2000 topics", next: migrate, needs: "has more topics", idle: true, moves: "intact"},
	{name: "gap in a move", given: all(dual, kafkaClient, movedToKafka(cutover.Larger)), at: AtKafka, kinds: Skipped, says: "--to-offset 50", next: verify, moves: "intact gap!"},
	{name: "ignored gap", given: all(dual, kafkaClient, movedToKafka(cutover.Larger), ignored), at: AtKafka, kinds: Skipped, next: verify, moves: "intact gap!"},
	{name: "the gravest of several", given: all(oldOffset(5), deniedGroup, unreadableNode, deniedNode), at: AtZooKeeper,
		kinds: strings.Join([]string{Unreadable, NodeDenied, GroupDenied, OutsideLog}, " "), next: "repair the node", needs: zookeeper},
}

var eachDoubt = []verdict{
	{name: "larger offset", given: all(taken, doubt(cutover.Larger)), at: AtMuster, kinds: KafkaAhead, says: "10 records ahead", next: "find who commits to Kafka", needs: "has another client's", idle: true, moves: "intact unknown?"},
	{name: "outside the log", given: all(taken, startedTake, doubt(cutover.OutsideLog)), at: AtMuster, kinds: OutsideLog, says: "run muster groups delete g",
		next: "muster offsets reset --topic t:0 --to-earliest --execute g", needs: "has offsets that have left", idle: true, moves: "intact gap?!"},
	{name: "past the end of the log", given: all(taken, pastEnd), at: AtMuster, kinds: OutsideLog, says: "past the end of the log",
		next: "muster offsets reset --topic t:0 --to-earliest --execute g", needs: "has offsets that have left", idle: true, moves: "intact gap?!"},
	{name: "many partitions past the end of the log", given: all(taken, pastEnd, unlisted(cutover.OutsideLog, ofDoubts)), at: AtMuster, kinds: OutsideLog,
		next: "muster offsets reset --topic t:0 --to-earliest --execute g", needs: "has offsets that have left", idle: true, moves: "intact gap?!"},
	{name: "outside the log while it runs at Kafka", given: all(arrived, doubt(cutover.OutsideLog)), at: AtKafka, kinds: OutsideLog, says: "stop its consumers",
		next: "stop all, then muster offsets reset --topic t:0 --to-earliest --execute g", needs: "has offsets that have left", moves: "intact intact gap?!"},
	{name: "many partitions outside the log", given: all(taken, doubt(cutover.OutsideLog), copies(func(c *cutover.Copies) { c.Doubts.Causes[cutover.OutsideLog] = 30 })),
		at: AtMuster, kinds: OutsideLog, next: "muster offsets reset --shift-by 0 --clamp --execute g", needs: "has offsets that have left", idle: true, moves: "intact gap?!"},
	{name: "no copy", given: all(taken, doubt(cutover.NoCopy)), at: AtMuster, kinds: MissingAtKafka, says: "expired or deleted",
		next: "muster cutover recommit g", needs: lasting, moves: "intact unknown?"},
	{name: "no offset", given: all(taken, doubt(cutover.NoOffset)), at: AtMuster, kinds: NoOffset, says: "1 partition of topic t",
		next: "muster offsets reset --topic t:0 --to-earliest --execute g", needs: "has partitions", idle: true, moves: "intact unknown?"},
	{name: "no offset beside members", given: all(runningHere, doubt(cutover.NoOffset)), at: AtMuster, kinds: NoOffset, says: "first commit", next: migrate, needs: consumers, moves: "intact unknown?"},
	{name: "outside the log of a former topic", given: all(taken, doubt(cutover.OutsideLog), formerTopic(time.Time{})), at: AtMuster, next: migrate, idle: true, moves: "intact"},
	{name: "a gap in a former topic", given: all(dual, kafkaClient, movedToKafka(cutover.OutsideLog), formerTopic(time.Unix(0, 0))), at: AtKafka, moves: "intact intact"},
	{name: "a gap in a topic that was read afterwards", given: all(dual, kafkaClient, movedToKafka(cutover.OutsideLog), formerTopic(time.Unix(2, 0))),
		at: AtKafka, kinds: Skipped, next: verify, moves: "intact gap!"},
	{name: "one offset", given: all(dual, kafkaClient, movedToKafka(cutover.OneOffset)), at: AtKafka, moves: "intact unknown"},
	{name: "no offset in a move", given: all(dual, kafkaClient, movedToKafka(cutover.NoOffset)), at: AtKafka, kinds: Skipped, next: verify, moves: "intact unknown!"},
	{name: "unseen", given: all(taken, kafkaClient), at: AtKafka, moves: "intact unknown"},
	{name: "no copy in a move", given: all(dual, kafkaClient, movedToKafka(cutover.NoCopy)), at: AtKafka, kinds: Skipped, says: "no-copy", next: verify, moves: "intact unknown!"},
}

var eachRetention = []verdict{
	{name: "long", given: all(dual, lastingCopies, fragile, idleTake, ordinaryCopies), at: AtMuster, next: "start at Kafka", idle: true, moves: "intact"},
	{name: "short, with ordinary offsets", given: all(arrived, retentionOf(60)), at: AtKafka, moves: "intact intact"},
	{name: "short, with a lasting offset", given: all(arrived, fragile, retentionOf(longRetention-1)), at: AtKafka, needs: trapped, moves: "intact intact"},
	{name: "unknown, with a lasting offset", given: all(arrived, fragile, retentionOf(0)), at: AtKafka, needs: trapped, moves: "intact intact"},
	{name: "short, with copies", given: all(taken, lastingCopies, retentionOf(60)), at: AtMuster, next: migrate, needs: trapped, idle: true, moves: "intact"},
	{name: "short, after an idle take", given: all(arrived, idleTake, retentionOf(60)), at: AtKafka, needs: rests, moves: "intact intact"},
	{name: "short, after the group's deletion", given: all(resting, recordedTake, idleTake, retentionOf(60), copies(func(*cutover.Copies) {})), at: AtMuster, idle: true, moves: "intact"},
	{name: "short, after a long rest", given: all(arrived, restOf(30*time.Minute), retentionOf(60)), at: AtKafka, needs: rests, moves: "intact intact"},
	{name: "short, after a brief rest", given: all(arrived, restOf(29*time.Minute), retentionOf(60)), at: AtKafka, moves: "intact intact"},
	{name: "accepted", given: all(arrived, fragile, retentionOf(60), accepting(cutover.ShortRetention)), at: AtKafka, moves: "intact intact"},
	{name: "changed since it was accepted", given: all(arrived, fragile, retentionOf(60), accepting(cutover.ShortRetention), retentionOf(30)),
		at: AtKafka, needs: trapped, moves: "intact intact"},
}

var eachAcceptance = []verdict{
	{name: "a gap", given: all(dual, kafkaClient, movedToKafka(cutover.Larger), accepting(Skipped)), at: AtKafka, moves: "intact gap"},
	{name: "a later gap", given: all(dual, kafkaClient, movedToKafka(cutover.Larger), accepting(Skipped), movedToKafka(cutover.Larger)),
		at: AtKafka, kinds: Skipped, next: verify, moves: "intact gap gap!"},
	{name: "one of two gaps", given: all(dual, kafkaClient, movedToKafka(cutover.Larger), movedToKafka(cutover.Larger), accepting(Skipped, "1970-01-01T00:00:02.000Z")),
		at: AtKafka, kinds: Skipped, next: verify, moves: "intact gap! gap"},
	{name: "a gap, and not the retention", given: all(dual, kafkaClient, movedToKafka(cutover.Larger), fragile, retentionOf(60), accepting(Skipped)),
		at: AtKafka, needs: trapped, moves: "intact gap"},
	{name: "a bypass", given: all(resting, kafkaClient, kafkaOffset(70), accepting(Bypassed)), at: AtKafka, moves: "unknown"},
	{name: "a bypass, when ZooKeeper is gone", given: all(resting, kafkaClient, kafkaOffset(70), accepting(Bypassed), pending, zooKeeperUnread, withoutFlag), at: AtKafka, moves: "unknown"},
	{name: "larger offsets", given: all(taken, kafkaOffset(60), doubt(cutover.Larger), accepting(KafkaAhead)), at: AtMuster,
		next: "muster offsets migrate --force ahead g", idle: true, moves: "intact unknown?"},
	{name: "larger offsets, and the start at them", given: all(taken, kafkaOffset(60), doubt(cutover.Larger), accepting(KafkaAhead), noDoubt, kafkaClient, movedToKafka(cutover.Larger)),
		at: AtKafka, moves: "intact gap"},
	{name: "offsets outside the log", given: all(taken, doubt(cutover.OutsideLog), accepting(OutsideLog)), at: AtMuster, next: migrate, idle: true, moves: "intact gap?"},
	{name: "an offset past the end of a log whose start moves", given: all(taken, pastEnd, accepting(OutsideLog), logStart(20)), at: AtMuster, next: migrate, idle: true, moves: "intact gap?"},
	{name: "offsets outside the log, and the start at them", given: all(taken, doubt(cutover.OutsideLog), accepting(OutsideLog), noDoubt, kafkaClient, movedToKafka(cutover.OutsideLog)),
		at: AtKafka, kinds: Skipped, says: "--topic t:0 --to-earliest", next: verify, moves: "intact gap!"},
	{name: "a partition without an offset", given: all(taken, doubt(cutover.NoOffset), accepting(NoOffset)), at: AtMuster, next: migrate, idle: true, moves: "intact unknown?"},
	{name: "a further partition without an offset", given: all(taken, doubt(cutover.NoOffset), accepting(NoOffset), copies(func(c *cutover.Copies) {
		c.Doubts.Add(cutover.Range{Topic: "t", Partition: 1, Cause: cutover.NoOffset})
	})), at: AtMuster, kinds: NoOffset, next: "muster offsets reset --topic t:0,1 --to-earliest --execute g", needs: "has partitions", idle: true, moves: "intact unknown?"},
	{name: "a partition without an offset, and the start without one", given: all(taken, doubt(cutover.NoOffset), accepting(NoOffset), noDoubt, kafkaClient, movedToKafka(cutover.NoOffset)),
		at: AtKafka, moves: "intact unknown"},
	{name: "that start, by an operator whose clock is ahead", given: all(taken, doubt(cutover.NoOffset), accepting(NoOffset), operatorsClockAhead, noDoubt, kafkaClient, movedToKafka(cutover.NoOffset)),
		at: AtKafka, moves: "intact unknown"},
	{name: "the same partition loses its offset again", given: all(taken, doubt(cutover.NoOffset), accepting(NoOffset), laterDoubt),
		at: AtMuster, kinds: NoOffset, next: "muster offsets reset --topic t:0 --to-earliest --execute g", needs: "has partitions", idle: true, moves: "intact unknown?"},
	{name: "a later start without that offset", given: all(taken, doubt(cutover.NoOffset), accepting(NoOffset), noDoubt, kafkaClient, movedToKafka(cutover.NoOffset), laterLoss),
		at: AtKafka, kinds: Skipped, next: verify, moves: "intact unknown!"},
	{name: "a missing offset, and a loss without a warning", given: all(taken, doubt(cutover.NoCopy), accepting(MissingAtKafka), noDoubt, kafkaClient, movedToKafka(cutover.NoCopy), unforeseenLoss),
		at: AtKafka, kinds: Skipped, next: verify, moves: "intact unknown!"},
	{name: "as many unlisted partitions in a later move", given: all(taken, doubt(cutover.NoOffset), unlisted(cutover.NoOffset, ofDoubts), accepting(NoOffset), noDoubt, kafkaClient,
		movedToKafka(cutover.NoOffset), unlisted(cutover.NoCopy, ofLastMove)), at: AtKafka, kinds: Skipped, next: verify, moves: "intact unknown!"},
	{name: "a bypass, and its record after the take", given: all(resting, kafkaClient, kafkaOffset(70), accepting(Bypassed), taken, movedToKafka(cutover.NoCopy), unforeseenLoss),
		at: AtKafka, moves: "intact unknown"},
	{name: "a bypass, and a later move from the same offset", given: all(resting, kafkaClient, kafkaOffset(70), accepting(Bypassed), taken, movedToKafka(""), movedToKafka(cutover.NoCopy), unforeseenLoss),
		at: AtKafka, kinds: Skipped, next: verify, moves: "intact intact unknown!"},
	{name: "a second bypass, when ZooKeeper is gone", given: all(resting, kafkaClient, kafkaOffset(70), accepting(Bypassed), recordedReturn, pending, zooKeeperUnread, withoutFlag),
		at: AtKafka, kinds: Bypassed, next: verify, moves: "intact intact unknown!"},
	{name: "a later failure of the copy", given: all(taken, failedSince(firstWarning), accepting(NotCopied), failedSince(laterWarning)),
		at: AtMuster, kinds: NotCopied, next: "remove the cause", needs: lasting, moves: "intact unknown?"},
	{name: "a former topic, by an operator whose clock is behind", given: all(taken, doubt(cutover.OutsideLog), beganToRead(time.Unix(1, 0)), accepting(cutover.FormerTopic, "t")),
		at: AtMuster, next: migrate, idle: true, moves: "intact"},
	{name: "a former topic that is read again, by an operator whose clock is ahead", given: all(dual, accepting(cutover.FormerTopic, "t"), operatorsClockAhead, kafkaClient,
		movedToKafka(cutover.NoOffset), beganToRead(time.Unix(0, 0))), at: AtKafka, kinds: Skipped, next: verify, moves: "intact unknown!"},
	{name: "untracked topics", given: all(taken, untracked, accepting(Untracked)), at: AtMuster, next: migrate, idle: true, moves: "intact"},
	{name: "a stored bypass whose offsets have expired", given: all(resting, storedBypass), at: AtZooKeeper, kinds: Bypassed, says: "but first run", next: verify, needs: zookeeper, idle: true, moves: "unknown!"},
	{name: "a stored bypass that Kafka still shows", given: all(resting, storedBypass, kafkaClient, kafkaOffset(80), accepting(Bypassed)), at: AtKafka, moves: "unknown"},
	{name: "a stored bypass that the copier has recorded", given: all(taken, storedBypass, kafkaClient, movedToKafka(cutover.NoCopy), unforeseenLoss),
		at: AtKafka, kinds: Skipped, next: verify, moves: "intact unknown!"},
	{name: "a stored bypass, and larger offsets after the take", given: all(resting, storedBypass, accepting(Bypassed), taken, doubt(cutover.Larger)),
		at: AtMuster, kinds: KafkaAhead, next: "find who commits to Kafka", needs: "has another client's", idle: true, moves: "intact unknown unknown?"},
	{name: "a failed copy", given: all(taken, failedCopy, accepting(NotCopied)), at: AtMuster, next: migrate, idle: true, moves: "intact unknown?"},
	{name: "expired offsets", given: all(taken, phase(registry.StorageDual), accepting(MissingAtKafka)), at: AtMuster, next: "start at Kafka", idle: true, moves: "intact"},
	{name: "a former topic", given: all(taken, doubt(cutover.OutsideLog), accepting(cutover.FormerTopic, "t")), at: AtMuster, next: migrate, idle: true, moves: "intact"},
	{name: "a former topic that is read again", given: all(dual, accepting(cutover.FormerTopic, "t"), kafkaClient, movedToKafka(cutover.OutsideLog), copies(func(c *cutover.Copies) {
		c.Reading.Began = map[string]time.Time{"t": time.Unix(1, 0)}
	})), at: AtKafka, kinds: Skipped, next: verify, moves: "intact gap!"},
}

// accepting records the operator's decision about the facts that precede it, at a time before all moves to Kafka.
func accepting(finding string, items ...string) fact {
	return func(w *world) {
		r, err := w.result(Options{Groups: []string{"g"}})
		if err != nil {
			panic(err)
		}
		list, err := r.decide(Decision{Finding: finding, Items: items}, true)
		if err != nil {
			panic(err)
		}
		list[0].Finding, list[0].Time = finding, time.Unix(0, 0)
		w.estate.Accepted[list[0].Group] = append(w.estate.Accepted[list[0].Group], list[0].Acceptance)
	}
}

func formerTopic(lastRead time.Time) fact {
	return copies(func(c *cutover.Copies) {
		c.Reading = cutover.Reading{Former: []string{"t"}, Began: map[string]time.Time{"t": lastRead}}
	})
}

func retentionOf(minutes int64) fact {
	return func(w *world) { w.kafka.retention.Minutes = minutes }
}

func restOf(d time.Duration) fact {
	return copies(func(c *cutover.Copies) { c.LongestRestMs = d.Milliseconds() })
}

func idleTake(w *world)          { w.estate.Moves["g"][0].Idle = true }
func fragile(w *world)           { w.kafka.groups["g"].hold.Fragile = true }
func visited(w *world)           { w.kafka.groups["g"].visited = true }
func counted(w *world)           { w.estate.Counted = true }
func brokerInZooKeeper(w *world) { w.old.brokers = 1 }

var (
	arrived        = all(dual, movedToKafka(""), kafkaClient, func(w *world) { w.kafka.groups["g"].hold.Joined = true })
	lastingCopies  = copies(func(c *cutover.Copies) { c.Lasting = true })
	ordinaryCopies = copies(func(c *cutover.Copies) { c.MayExpire = true })
	noDoubt        = copies(func(c *cutover.Copies) { c.Doubts = cutover.Findings{} })
)

const trapped, rests = "has offsets from Muster", "is known to rest"

func TestEachRetention(t *testing.T)  { checkVerdicts(t, eachRetention) }
func TestEachAcceptance(t *testing.T) { checkVerdicts(t, eachAcceptance) }

// The table of situations has the word "nothing", or a case in its last column, where no command can tell of a loss.
func TestFinishNamesEachLossThatNothingTells(t *testing.T) {
	notes := map[string]string{ // by the beginning of the table's row
		"The group is in ZooKeeper":       "while the group was in ZooKeeper, before its take or after a return",
		"MirrorMaker or another":          "MirrorMaker",
		"While the group runs, or":        "while a group ran",
		"The group's topic was deleted":   "before its group came to Muster",
		"The group has run at":            "longer than Kafka's retention",
		"The group has never moved":       "never came to Muster",
		"You have run `cutover ignore`":   "never came to Muster",
		"The group's consumers subscribe": "a topic in which it has never committed",
		"A log loses its newest":          "a log lost its tail",
		"A new topic matches":             "white list",
		"Retention deletes unread":        "between two",
		"You rewind the group, and":       "rewound at Kafka",
	}
	situations, err := os.ReadFile("testdata/situations.txt")
	if err != nil {
		t.Fatal(err)
	}
	r, err := newWorld(arrived).result(Options{})
	if err != nil {
		t.Fatal(err)
	}
	unseen := strings.Join(r.ending().Unseen, "\n")
	isSilent := func(cells []string) bool {
		return strings.Contains(cells[2], "**skips**") && (strings.Contains(cells[3], "nothing") || strings.TrimSpace(cells[4]) != "")
	}
	silent := 0
	for line := range strings.Lines(string(situations)) {
		if cells := strings.Split(line, "|"); len(cells) == 6 && isSilent(cells) {
			silent++
			isNamed := false
			for row, note := range notes {
				isNamed = isNamed || (strings.HasPrefix(cells[1], " "+row) && strings.Contains(unseen, note))
			}
			if !isNamed {
				t.Errorf("no note of finish names this loss:%s", cells[1])
			}
		}
	}
	if silent < len(notes) {
		t.Errorf("found %d such rows in the table, want at least %d", silent, len(notes))
	}
}

func TestAFormerTopicIsNoLag(t *testing.T) {
	withLag := func(w *world) { w.atMuster().Topics = []groups.TopicLag{{Topic: "t", Lag: new(int64(50))}} }
	for want, given := range map[int64]fact{50: all(taken, withLag), 0: all(taken, withLag, formerTopic(time.Time{}))} {
		if got := newWorld(given).standingOf("g").judge().Lag; got == nil || *got != want {
			t.Errorf("got the lag %v, want %d", got, want)
		}
	}
}

func TestTheFlagIsNotAskedForOnceAllGroupsHaveMoved(t *testing.T) {
	for given, want := range map[*world]int{newWorld(taken, counted, withoutFlag): 0, newWorld(resting, withoutFlag): 1} {
		r, err := given.result(Options{Store: memory.New(), ZooKeeper: "zk:2181"})
		if err != nil || len(r.First) != want {
			t.Errorf("got %v and the first steps %q, want %d", err, r.First, want)
		}
	}
}

var failedCopy = copies(func(c *cutover.Copies) { c.Problem = "Kafka is down" })

func TestOrdinarySteps(t *testing.T) { checkVerdicts(t, ordinarySteps) }
func TestEachObstacle(t *testing.T)  { checkVerdicts(t, eachObstacle) }
func TestEachDoubt(t *testing.T)     { checkVerdicts(t, eachDoubt) }

func checkVerdicts(t *testing.T, cases []verdict) {
	for _, want := range cases {
		t.Run(want.name, func(t *testing.T) {
			g := newWorld(want.given).standingOf("g").judge()
			var kinds, moves []string
			for _, o := range g.BlockedBy {
				kinds = append(kinds, o.Kind)
			}
			for _, m := range g.Moves {
				if m.Possible {
					m.Result += "?"
				}
				if m.Fails {
					m.Result += "!"
				}
				moves = append(moves, string(m.Result))
			}
			next, needs := "", g.needsMuster
			if g.Next != nil {
				next = *g.Next
			}
			if g.NeedsZooKeeper {
				needs = zookeeper
			}
			if want.needs != "" && strings.HasPrefix(needs, want.needs) {
				needs = want.needs
			}
			const format = "at %s, obstacles %q, next %q, needs %q, idle %v, moves %q"
			got := fmt.Sprintf(format, g.At, strings.Join(kinds, " "), next, needs, g.Idle, strings.Join(moves, " "))
			if wanted := fmt.Sprintf(format, want.at, want.kinds, want.next, want.needs, want.idle, want.moves); got != wanted {
				t.Fatalf("\n got %s\nwant %s", got, wanted)
			}
			if len(kinds) > 0 && !strings.Contains(g.BlockedBy[0].What+"; "+g.BlockedBy[0].Do, want.says) {
				t.Errorf("%+v does not say %q", g.BlockedBy[0], want.says)
			}
		})
	}
}

// The tables are searched for their first row that applies, so each needs a last one that always does.
func TestEachTableAnswersAndEachObstacleHasACase(t *testing.T) {
	isOtherwise := func(c condition) bool { return reflect.ValueOf(c).Pointer() == reflect.ValueOf(otherwise).Pointer() }
	if !isOtherwise(nextSteps[len(nextSteps)-1].when) || !isOtherwise(reasonsToStay[len(reasonsToStay)-1].when) {
		t.Error("the last row of nextSteps or of reasonsToStay has a condition")
	}
	used := map[string]bool{}
	for _, c := range slices.Concat(eachObstacle, eachDoubt) {
		g := newWorld(c.given).standingOf("g").judge()
		for _, o := range g.BlockedBy {
			used[o.Kind] = true
			if strings.Contains(o.Do+o.next, "{") {
				t.Errorf("%s: a placeholder is left in %+v", c.name, o)
			}
		}
	}
	for _, rule := range obstacleRules {
		if !isOtherwise(rule.cures[len(rule.cures)-1].when) || !used[rule.kind] {
			t.Errorf("%s has no case, or its last cure has a condition", rule.kind)
		}
	}
}

func TestGroupNamesStayTextInCommands(t *testing.T) {
	got := subject{standing: standing{name: "-{verify} x", facts: &facts{}}}.fill("run {take}, then {release}")
	if want := "run muster cutover take -- '-{verify} x', then muster offsets release -- '-{verify} x'"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestAnIgnoredGroupCountsAgainOnceItHasSkippedRecords(t *testing.T) {
	bypass := all(resting, ignored, kafkaOffset(70), visited)
	gapAtTake := func(w *world) { w.estate.Moves["g"][0].Findings = findings(cutover.OutsideLog) }
	for name, c := range map[string]struct {
		given fact
		fails bool
	}{
		"dead":                          {all(resting, ignored), false},
		"dead, with offsets in Kafka":   {all(resting, ignored, kafkaOffset(70)), false},
		"dead, and overtaken by a log":  {all(taken, ignored, gapAtTake, doubt(cutover.OutsideLog)), false},
		"moved to Kafka":                {all(dual, movedToKafka(""), ignored), false},
		"moved to Kafka, and in danger": {all(dual, movedToKafka(""), ignored, doubt(cutover.NoOffset)), true},
		"has run at Kafka":              {bypass, true},
		"has run at Kafka, accepted":    {all(bypass, accepting(Bypassed)), false},
		"ignored after a gap in a move": {all(dual, movedToKafka(cutover.Larger), ignored), true},
	} {
		r, err := newWorld(c.given).result(Options{})
		if err != nil {
			t.Fatal(err)
		}
		if reasons := r.ending().Reasons; (len(reasons) > 0) != c.fails || (r.Ignored == 0) != c.fails || !r.Released() {
			t.Errorf("%s: finish has the reasons %q; %d groups are left out, and %d need ZooKeeper", name, reasons, r.Ignored, *r.NeededBy)
		}
	}
}

func TestFinishNamesTheGroupsThatItCannotJudge(t *testing.T) {
	subscribed := copies(func(c *cutover.Copies) { c.Subscribed = true })
	emptyPartition := copies(func(c *cutover.Copies) { c.Empty = findings(cutover.NoOffset) })
	const unknownTopics, empty, outside = "group g has not shown its subscription", "group g has no offset for an empty partition", "group g has a committed offset outside"
	for _, c := range []struct {
		name  string
		given fact
		note  string
		want  bool
	}{
		{"taken while it rested", arrived, unknownTopics, true},
		{"has run at Muster", all(arrived, subscribed), unknownTopics, false},
		{"born at Kafka", all(kafkaOffset(50), kafkaClient), unknownTopics, false},
		{"an empty partition", all(migrated, emptyPartition), empty, true},
		{"the cure of an empty partition", all(migrated, emptyPartition), "muster offsets reset --topic t:0 --to-earliest --execute g", true},
		{"an empty partition of a former topic", all(migrated, emptyPartition, formerTopic(time.Time{})), empty, false},
		{"only just outside the log", all(arrived, kafkaOffset(5)), outside, true},
		{"inside the log", arrived, outside, false},
		{"has been back in ZooKeeper", all(arrived, recordedReturn), "group g has been back in ZooKeeper", true},
		{"ignored", all(dual, movedToKafka(""), ignored), "not checked: 1 ignored group (g)", true},
		{"has never been back", arrived, "has been back in ZooKeeper", false},
		{"members that no daemon sees", arrived, "a topic in which it has never committed", true},
		{"a log that grows again", arrived, "a log lost its tail", true},
	} {
		r, err := newWorld(c.given).result(Options{})
		if err != nil {
			t.Fatal(err)
		}
		if e := r.ending(); strings.Contains(strings.Join(e.Unseen, "\n"), c.note) != c.want || len(e.Reasons) > 0 {
			t.Errorf("%s: got the notes %q and the reasons %q; want %q: %v", c.name, e.Unseen, e.Reasons, c.note, c.want)
		}
	}
}

func TestAnUnknownMoveIsAcceptedByItsID(t *testing.T) {
	w := newWorld(dual, movedToKafka(cutover.NoMember))
	if w.standingOf("g").judge().Moves[1].Accepted {
		t.Fatal("the move counts as accepted before the operator's decision")
	}
	r, err := w.result(Options{})
	if err != nil {
		t.Fatal(err)
	}
	id := MoveID(r.Groups[0].Moves[1].Handover)
	if _, err := r.decide(Decision{Finding: Skipped, Items: []string{id}}, true); err != nil {
		t.Fatal(err)
	}
	accepting(Skipped, id)(w)
	if m := w.standingOf("g").judge().Moves[1]; !m.Accepted || m.Fails {
		t.Errorf("got %+v, want an accepted move", m)
	}
}

func TestTheAdviceForABypassAfterAReturnWorksAfterTheTake(t *testing.T) {
	r, err := newWorld(taken, storedBypass, movedToKafka(cutover.NoCopy), unforeseenLoss).result(Options{})
	if err != nil {
		t.Fatal(err)
	}
	if list, err := r.decide(Decision{Finding: Bypassed}, true); err != nil || list[0].Finding != Skipped {
		t.Errorf("got %+v and %v, want that the recorded move is accepted", list, err)
	}
}

// The command line adds its connection flags at a command's end, so a word of prose must not follow a command directly.
func TestACommandInAdviceEndsItsClause(t *testing.T) {
	for _, rule := range obstacleRules {
		for _, c := range rule.cures {
			if strings.Contains(c.do, "} ") {
				t.Errorf("%s: prose follows a command in %q", rule.kind, c.do)
			}
		}
	}
}

func logStart(offset int64) fact { return func(w *world) { w.kafka.starts[partition] = offset } }

// The copier gives a danger a new Warning if its topic is created again, or if Kafka's offset changes. The
// tests of the copier and of the daemons check that, so laterDoubt stands for these losses here.
func TestASecondLossFailsAfterAnAcceptance(t *testing.T) {
	bypass := all(resting, visited, kafkaOffset(70))
	recordedUpTo := func(to int64) fact {
		return all(taken, movedToKafka(cutover.NoCopy), unforeseenLoss, copies(func(c *cutover.Copies) { c.Moves[0].Ranges[0].To = to }))
	}
	fourOutside := func(w *world) {
		w.kafka.topics["t"] = kafkaTopic{partitions: 4}
		for number := range int32(4) {
			p := registry.TopicPartition{Topic: "t", Number: number}
			w.inZooKeeper().offsets[p] = 5
			w.kafka.starts[p] = 10
		}
	}
	fourthDropsMore := func(w *world) { w.kafka.starts[registry.TopicPartition{Topic: "t", Number: 3}] = 20 }
	otherPartitionLacksOffset := func(w *world) {
		w.inZooKeeper().offsets = map[registry.TopicPartition]int64{{Topic: "t", Number: 1}: 7}
	}
	for _, c := range []struct {
		name           string
		first          fact
		accepted       string
		second         fact
		wantedObstacle string
	}{
		{"a bypass grows", bypass, Bypassed, kafkaOffset(90), Bypassed},
		{"a bypass grows while the group runs", all(bypass, kafkaClient), Bypassed, kafkaOffset(90), Bypassed},
		{"a bypass grows before the take", bypass, Bypassed, recordedUpTo(90), Skipped},
		{"the log drops records after a bypass", bypass, Bypassed, logStart(80), OutsideLog},
		{"a partition is added after a bypass", bypass, Bypassed, addedPartition(7), NoOffset},
		{"the log drops more in ZooKeeper", oldOffset(5), OutsideLog, logStart(20), OutsideLog},
		{"the log drops more in a partition that the text omits", all(oldOffset(5), fourOutside), OutsideLog, fourthDropsMore, OutsideLog},
		{"the log drops more at Muster", all(taken, logStart(60), doubt(cutover.OutsideLog)), OutsideLog, logStart(70), OutsideLog},
		{"the log drops more at Kafka", all(arrived, logStart(60), doubt(cutover.OutsideLog)), OutsideLog, logStart(70), OutsideLog},
		{"the log overtakes the group again", all(taken, doubt(cutover.OutsideLog)), OutsideLog, laterDoubt, OutsideLog},
		{"another partition lacks its offset in ZooKeeper", all(resting, addedPartition(7)), NoOffset, otherPartitionLacksOffset, NoOffset},
		{"a partition loses its offset again", all(taken, doubt(cutover.NoOffset)), NoOffset, laterDoubt, NoOffset},
		{"Kafka's offset rises above ZooKeeper's again", all(resting, kafkaOffset(70)), KafkaAhead, kafkaOffset(90), KafkaAhead},
		{"Kafka's offset rises above the registry's again", all(taken, doubt(cutover.Larger)), KafkaAhead, laterDoubt, KafkaAhead},
		{"Kafka loses the offset again", all(taken, doubt(cutover.NoCopy)), MissingAtKafka, laterDoubt, MissingAtKafka},
		{"a stale node changes", all(resting, recordedTake, brokerInZooKeeper, copies(func(*cutover.Copies) {})), StaleNode, oldOffset(60), StaleNode},
		{"the copy fails again", all(taken, failedSince(firstWarning)), NotCopied, failedSince(laterWarning), NotCopied},
		{"a move loses records again", all(dual, movedToKafka(cutover.NoOffset)), Skipped, movedToKafka(cutover.NoOffset), Skipped},
		{"a danger follows a move", all(dual, movedToKafka(cutover.NoOffset)), Skipped, doubt(cutover.NoOffset), NoOffset},
	} {
		w := newWorld(c.first, accepting(c.accepted))
		if g := w.standingOf("g").judge(); g.Has(c.accepted, c.wantedObstacle) {
			t.Errorf("%s: the acceptance leaves %v", c.name, g.BlockedBy)
		}
		c.second(w)
		if g := w.standingOf("g").judge(); !g.Has(c.wantedObstacle) {
			t.Errorf("%s: got %v, want %s", c.name, g.BlockedBy, c.wantedObstacle)
		}
	}
}

func TestAdviceFitsWhatTheGroupHasDone(t *testing.T) {
	bypass := all(resting, visited, kafkaOffset(70), accepting(Bypassed))
	bypassInTwoPartitions := func(w *world) { w.estate.Bypasses["g"][0].AddBypassed("t", 1, 5, 9) }
	checkVerdicts(t, []verdict{
		{name: "an accepted bypass", given: bypass, at: AtZooKeeper, kinds: KafkaAhead, says: "its own run at Kafka", next: take, needs: zookeeper, idle: true, moves: "unknown"},
		{name: "an accepted bypass after the take", given: all(bypass, storedBypass, taken, kafkaOffset(70)), at: AtMuster, kinds: KafkaAhead, says: "its own run at Kafka",
			next: "muster offsets migrate --force ahead g", idle: true, moves: "intact unknown"},
		{name: "a bypass has grown", given: all(bypass, kafkaClient, kafkaOffset(90)), at: AtKafka, kinds: Bypassed, says: "50 to 89", next: take, moves: "unknown!"},
		{name: "a bypass that a move records in part", given: all(taken, storedBypass, bypassInTwoPartitions, kafkaClient, movedToKafka(cutover.NoCopy), unforeseenLoss),
			at: AtKafka, kinds: Bypassed + " " + Skipped, says: "skipped t:1 offsets 5 to 8 (no-copy);", next: verify, moves: "intact unknown! unknown!"},
		{name: "smaller offsets may be a rewind", given: all(taken, kafkaOffset(30)), at: AtMuster, kinds: NotCopied, says: "undoes a rewind", next: migrate, needs: lasting, moves: "intact"},
		{name: "smaller offsets of an earlier run", given: all(taken, kafkaOffset(30), movedToKafka(""), copies(func(c *cutover.Copies) { c.AtKafka = false })),
			at: AtMuster, kinds: NotCopied, says: "its earlier run", next: migrate, needs: lasting, moves: "intact intact"},
		{name: "the command names the former topic", given: all(taken, doubt(cutover.NoOffset)), at: AtMuster, kinds: NoOffset, says: "--former-topic t g",
			next: "muster offsets reset --topic t:0 --to-earliest --execute g", needs: "has partitions", idle: true, moves: "intact unknown?"},
	})
}

func TestABypassThatNoTakeCanEndKeepsItsAcceptedRange(t *testing.T) {
	r, err := newWorld(registryOffset(50), withoutFlag, kafkaClient, kafkaOffset(70), accepting(Bypassed), kafkaOffset(90)).result(Options{})
	if err != nil {
		t.Fatal(err)
	}
	if e := r.ending(); len(e.Reasons) > 0 || e.Moves[0].Ranges[0].To != 70 || !strings.Contains(fmt.Sprint(e.Unseen), "group g has gone to Kafka") {
		t.Errorf("got %+v, want the accepted range and a note", e)
	}
}

// The log may drop the first skipped record before the operator runs the command.
func TestNoReplayIsRefusedForAnOffsetOutsideTheLog(t *testing.T) {
	for _, cause := range []cutover.Cause{cutover.Larger, cutover.OutsideLog, cutover.NoCopy, cutover.NoOffset, cutover.Unseen, cutover.StaleNode, cutover.NoMember, cutover.Overtaken} {
		command := ReplayCommand("g", findings(cause).Ranges[0])
		if !strings.Contains(command, "--to-earliest") && !strings.Contains(command, "--out-of-range earliest") {
			t.Errorf("%s: got %q", cause, command)
		}
	}
}

func TestASummarySaysWhatIsKnown(t *testing.T) {
	mixed := cutover.Handover{From: cutover.Muster, To: cutover.Kafka, Findings: findings(cutover.OutsideLog)}
	mixed.Add(cutover.Range{Topic: "t", Partition: 1, From: 5, To: 9, Cause: cutover.NoMember})
	for want, m := range map[string]Move{
		"gap: t:0 offsets 50 to 59 or beyond (outside-log); unknown: t:1": {Handover: mixed},
		"its consumer may skip t:0":                                       {Handover: cutover.Handover{Findings: findings(cutover.OutsideLog)}, Possible: true},
	} {
		if got := m.Summary(); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q in it", got, want)
		}
	}
}

func TestFinishListsOneBlindSpotInEachNote(t *testing.T) {
	for _, note := range blindSpots {
		if words := len(strings.Fields(note)); words > 40 {
			t.Errorf("%d words: %s", words, note)
		}
	}
}
