//go:build integration

package tests

import (
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/cmd/muster/internal/eachgroup"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// wantOutcomes requires the groups of a list in JSON. A group that has failed ends in "!".
func wantOutcomes(t *testing.T, text string, want ...string) {
	t.Helper()
	var got []string
	for _, o := range parse[[]eachgroup.Outcome[any]](t, text) {
		if o.Error != nil {
			o.Group += "!"
		}
		got = append(got, o.Group)
	}
	if !slices.Equal(got, want) {
		t.Errorf("groups %q, want %q:\n%s", got, want, text)
	}
}

// In acls list, --match takes no value.
func TestMatchMayPrecedeItsCommand(t *testing.T) {
	root := app.Root()
	wantLine(t, root, "--match -o json acls list", "acls list --match --output=json --")
	wantLine(t, root, "--match acls cutover status", "cutover status --match=acls --")
}

func TestMatchRefusesWrongUse(t *testing.T) {
	parallel(t)
	// Each call is refused before it connects.
	for _, command := range []string{"offsets migrate", "offsets migrate status", "offsets migrate advance", "offsets migrate rollback",
		"offsets reset --to-latest", "cutover status", "cutover recommit"} {
		command += " --etcd-endpoints " + live.daemon.EtcdEndpoints()[0]
		mustCall(t, 2, command+" --match job* shop", "either the groups' names or --match")
		mustCall(t, 2, command+" --match job(", `--match "job("`)
		mustCall(t, 2, command+" --match=", "want a pattern")
	}
	for _, command := range []string{"migrate --to other", "reset --share --to-latest", "reset --from-file -"} {
		mustCall(t, 2, "offsets "+command+" --match job* --etcd-endpoints "+live.daemon.EtcdEndpoints()[0], "one group")
	}
}

func TestMatchChangesEachGroup(t *testing.T) {
	parallel(t)
	var log locked.Buffer
	e := oldEstate{frontedGroup: startFronted(t, func(cfg *broker.Config) { cfg.Logger = slog.New(slog.NewTextHandler(&log, nil)) })}
	for _, name := range []string{"job*", "job-1", "job-2", "my-job-3"} {
		e.group(name).setInRegistry(3, 4)
	}
	wantOffsets := func(want string) {
		t.Helper()
		var got []string
		for _, name := range []string{"job*", "job-1", "job-2", "my-job-3"} {
			kv, _, err := registry.GetKey(t.Context(), e.daemon.Registry(), e.group(name).paths().Offset(registry.Partition{Topic: "orders"}))
			if err != nil || kv == nil {
				t.Fatalf("the offset of %s: %v, %v", name, kv, err)
			}
			got = append(got, string(kv.Value))
		}
		if strings.Join(got, " ") != want {
			t.Errorf("offsets %q, want %s", got, want)
		}
	}

	for _, command := range []string{"offsets migrate", "offsets migrate status", "offsets reset --to-latest --execute", "cutover recommit"} {
		e.muster(1, command+" --match job-* --match jbo* ETCD", "no group matches 'jbo*'")
	}
	for _, command := range []string{"offsets migrate", "offsets reset --to-latest --execute", "cutover recommit", "cutover status"} {
		e.muster(1, command+" job-* ETCD", "use --match 'job-*'")
	}
	e.muster(0, "offsets migrate status job-* ETCD", "use --match 'job-*'")
	e.muster(0, "offsets reset --match job-* --to-offset 7 ETCD", "group job-1,", "group job-2,", "--execute does it")
	wantOffsets("3 3 3 3")

	status, _, stderr := call(t, "offsets", "reset", "job*", "--to-offset", "5", "--execute", "--etcd-endpoints", e.daemon.EtcdEndpoints()[0])
	if status != 0 || strings.Contains(stderr, "--match") {
		t.Errorf("the reset of the group job*: status %d: %s", status, stderr)
	}
	wantOffsets("5 3 3 3")

	// This group has a member but no topic, so it has nothing to reset.
	member := keptAlive(t, e.daemon.Registry())
	plant(t, e.daemon.Registry(), e.group("job-0").paths().ID("a"), `{"version":1,"subscription":{},"pattern":"static","timestamp":"1"}`, member.Lease())
	out := e.muster(1, "offsets reset --match job-* --to-offset 7 --execute -o json ETCD", "group job-0: nothing is committed", "1 of 3 groups failed: job-0")
	wantOutcomes(t, out, "job-0!", "job-1", "job-2")
	wantOffsets("5 7 7 3")
	if _, err := e.daemon.Registry().Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete(e.group("job-0").paths().ID("a"))}}); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"job-1", "job-2"} {
		wait.For(t, func() string {
			return unless(log.HasLine("msg=audit", "muster offsets reset "+name+" --to-offset=7"), name, &log)
		})
	}
	e.muster(0, "offsets undo job-2 --execute ETCD")
	wantOffsets("5 7 3 3")
	e.muster(1, "offsets reset --match job-[12] --to-offset 99 ETCD", "group job-1: 2 of 2 partitions: refused", "group job-2: 2 of 2 partitions: refused", "--out-of-range")

	wantOutcomes(t, e.muster(0, "offsets migrate status --match my-* -o json ETCD"), "my-job-3")
	wantOutcomes(t, e.muster(0, "offsets migrate --match job* --dry-run -o json ETCD"), "job*", "job-1", "job-2")
	e.muster(0, "offsets migrate --match job-* ETCD", "group job-1: phase registry -> topic", "group job-2: phase registry -> topic")
	e.muster(0, "offsets migrate status --match *job* ETCD", "group job*, phase registry", "group job-1, phase topic", "group my-job-3, phase registry")
	out = e.muster(1, "cutover recommit --match job* -o json ETCD", "recommit group job*: ")
	if done := parse[[]string](t, out); !slices.Equal(done, []string{"job-1", "job-2"}) {
		t.Errorf("recommitted %q", done)
	}
	e.muster(0, "offsets migrate rollback --match job-* ETCD", "group job-1: phase topic -> ", "group job-2: phase topic -> ")

	// A group that is still in the old ZooKeeper has no keys of its own, but it is not passed over.
	e.pretendCoordinator()
	plant(t, e.daemon.Registry(), cutoverKeys.Pending("late-1"), "", 0)
	e.muster(1, "offsets migrate --match late-* ETCD", "muster cutover take late-1")

	e.kafka.ControlKey(kmsg.ListGroups.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
		e.kafka.KeepControl()
		res := req.ResponseKind().(*kmsg.ListGroupsResponse)
		res.ErrorCode = kerr.UnknownServerError.Code
		return res, nil, true
	})
	e.muster(1, "offsets reset --match *job* --to-latest --execute ETCD", "cannot tell which groups match")
	e.muster(1, "cutover status --match jbo* ETCD", "the survey is incomplete", "groups may be missing")
}

func TestMatchingShareGroupFailsAlone(t *testing.T) {
	parallel(t)
	d, _ := startDaemon(t, daemonConfig(t))
	at := " --etcd-endpoints " + d.EtcdEndpoints()[0]
	mustCall(t, 0, "topics create orders"+at)
	mustCall(t, 0, "offsets reset job-1 --share --topic orders --to-earliest --execute"+at)
	mustCall(t, 0, "offsets reset job-2 --store registry --topic orders --to-earliest --execute"+at)
	mustCall(t, 0, "offsets reset job-3 --store topic --topic orders --to-earliest --execute"+at)

	wantOutcomes(t, mustCall(t, 1, "offsets reset --match job* --store both --to-latest -o json"+at, "group job-1: --store"), "job-1!", "job-2", "job-3")
	wantOutcomes(t, mustCall(t, 1, "offsets migrate --match job* -o json"+at, "job-1 is a share group"), "job-1!", "job-2", "job-3")
}

func TestMatchNarrowsTheSurvey(t *testing.T) {
	parallel(t)
	e := startOldEstate(t)
	e.runOld("job-1", "a")
	e.runOld("job-2")
	e.runOld("shop", "a")
	e.group("modern").commit(e.kafka.ListenAddrs(), 9, 9)
	e.kafka.ControlKey(kmsg.Metadata.Int16(), showOffsetsTopic(e.kafka))

	e.muster(1, "cutover status ZK KAFKA --idle-after 0 --match job*", "\njob-1 ", "\njob-2 ", "it is needed by 2 groups")
	r := parse[survey.Result](t, e.muster(0, "cutover status ZK KAFKA --match mod* -o json"))
	if len(r.Groups) != 1 || r.Groups[0].Name != "modern" || r.Verdict != "ZooKeeper is not needed by the named groups" {
		t.Errorf("the survey of mod*: %+v", r)
	}
	e.muster(1, "cutover status ZK KAFKA --match mod* --match jbo*", "no group matches 'jbo*'")
	e.muster(1, "cutover status ZK KAFKA job*", "no such group: job*", "use --match 'job*'")
}
