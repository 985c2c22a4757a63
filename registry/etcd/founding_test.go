package etcd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/etcdserver/cindex"
	"go.etcd.io/etcd/server/v3/lease"
	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/mvcc"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.etcd.io/etcd/server/v3/storage/wal/walpb"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/muster-io/muster/internal/base/freeport"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/relay"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// founderOptions returns the options of members that found a cluster only together.
func founderOptions(t *testing.T, members int) []ServerOptions {
	var options []ServerOptions
	for _, o := range clusterOptions(t, members) {
		o.InitialClusterState = "new"
		o.admitted = false
		options = append(options, o.ServerOptions)
	}
	return options
}

func restoreKey(t *testing.T, o ServerOptions) error {
	_, err := Recover(within(t, longEnough), o, Recovery{Keys: []registry.KV{{Key: registry.Root("").ClusterID(), Value: []byte("restored")}}, Revision: 7,
		Wait: registry.RecoveryWait{For: registry.NoWait}})
	return err
}

func isClosed(c chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// Three processes start in each order, and are killed at moments of the founding that the seed chooses.
func TestEachOrderOfStartsEndsInOneCluster(t *testing.T) {
	t.Parallel()
	seed := soak.Seed(t)
	places := make(chan struct{}, 4) // or 36 processes would start at once
	for i, order := range [][]int{{0, 1, 2}, {0, 2, 1}, {1, 0, 2}, {1, 2, 0}, {2, 0, 1}, {2, 1, 0}} {
		for j, kind := range []string{"fresh", "restored"} {
			t.Run(fmt.Sprint(kind, order), func(t *testing.T) {
				t.Parallel()
				places <- struct{}{}
				defer func() { <-places }()
				for round := range soak.Rounds(1, 4) {
					random := rand.New(rand.NewPCG(seed, uint64(round*100+i*2+j)))
					foundInOrder(t, random, order, kind == "restored")
				}
			})
		}
	}
}

// foundInOrder restores a backup on the first member if restored is set.
func foundInOrder(t *testing.T, random *rand.Rand, order []int, restored bool) {
	var members []*process
	for _, o := range founderOptions(t, len(order)) {
		members = append(members, &process{t: t, o: o, log: filepath.Join(t.TempDir(), "log")})
	}
	logOf := func(p *process) string {
		data, _ := os.ReadFile(p.log) // it is empty before the first start
		return string(data)
	}
	defer func() {
		for _, p := range members {
			if t.Failed() {
				t.Logf("%s:\n%s", p.o.Name, logOf(p))
			}
			if p.cmd != nil {
				_ = p.cmd.Process.Kill() // it may have ended
			}
		}
	}()
	supervise := func() {
		for _, p := range members {
			if p.cmd != nil && isClosed(p.ended) {
				t.Fatalf("%s has ended by itself", p.o.Name)
			}
		}
	}
	for n, i := range order {
		p := members[i]
		if restored && i == 0 { // the members before it wait, and do not hinder that
			if err := restoreKey(t, p.o); err != nil {
				t.Fatal(err)
			}
		}
		p.start()
		hasCluster := restored && slices.Contains(order[:n+1], 0)
		if hasCluster || n == len(order)-1 {
			continue
		}
		last := members[order[len(order)-1]].o
		wait.Until(t, p.o.Name+" waits for "+last.Name, func() bool { return strings.Contains(logOf(p), last.Name+" at "+last.ListenPeer) })
	}
	for range 3 {
		victim := members[random.IntN(len(members))]
		if random.IntN(2) == 0 { // most moments would miss the short time between the log and the election
			wait.Until(t, victim.o.Name+" has a log", func() bool {
				supervise()
				had, _ := hasData(victim.o.Dir)
				return had
			})
		}
		pause.Sleep(t.Context(), time.Duration(random.IntN(20)*random.IntN(50))*time.Millisecond)
		supervise()
		killed := slices.DeleteFunc(slices.Clone(members), func(p *process) bool { return p != victim && random.IntN(3) != 0 })
		for _, p := range killed {
			_ = p.cmd.Process.Signal(syscall.SIGKILL) // it may have ended
			<-p.ended
		}
		for _, p := range killed {
			p.start()
		}
	}
	wait.Within(t, 2*longEnough, func() string {
		supervise()
		if i := slices.IndexFunc(members, func(p *process) bool { return !isClosed(p.ready) }); i >= 0 {
			return "the start of " + members[i].o.Name
		}
		return ""
	})
	checkOneCluster(t, members, restored)
}

// checkOneCluster has each member show the writes through the members before it.
func checkOneCluster(t *testing.T, members []*process, restored bool) {
	want := 0
	if restored {
		want = 2 // the cluster's id, and the time of the restore
	}
	for _, p := range members {
		ctx := within(t, longEnough)
		st, err := OpenAsTool(ctx, etcdclient.Options{Endpoints: []string{p.o.ListenClient}, DialTimeout: longEnough})
		if err != nil {
			t.Fatal(err)
		}
		defer st.Close()
		for err = etcdclient.ErrUnknown; errors.Is(err, etcdclient.ErrUnknown) && ctx.Err() == nil; { // the leader may change once more
			_, err = st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put("/"+p.o.Name, nil, 0)}})
		}
		want++
		kvs, _, errList := registry.List(ctx, st, "/", 0)
		if err := errors.Join(err, errList); err != nil || len(kvs) != want {
			t.Fatalf("%s has the keys %v, want %d: %v", p.o.Name, kvs, want, err)
		}
	}
}

// An applicant is a call of Admit in the background.
type applicant struct {
	t      *testing.T
	reason atomic.Value // of the last round
	done   chan struct{}
	stop   func()
	o      ServerOptions // the result
	err    error
}

func apply(t *testing.T, o ServerOptions, known bool) *applicant {
	a := &applicant{t: t, done: make(chan struct{})}
	a.reason.Store("")
	o.WaitsToJoin = func(reason string) { a.reason.Store(reason) }
	ctx, cancel := context.WithCancel(t.Context())
	a.stop = func() { cancel(); <-a.done }
	t.Cleanup(a.stop)
	go func() {
		defer close(a.done)
		a.o, a.err = Admit(ctx, o, known, etcdclient.Options{})
	}()
	return a
}

// waitsFor returns after a round whose reason has each text, and that waits for so many members.
func (a *applicant) waitsFor(members int, texts ...string) {
	a.t.Helper()
	wait.For(a.t, func() string {
		if isClosed(a.done) {
			a.t.Fatalf("it is admitted in the state %q, with the error %v; want a wait for %q", a.o.InitialClusterState, a.err, texts)
		}
		reason := a.reason.Load().(string)
		lacks := slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(reason, text) })
		if lacks || strings.Count(reason, " at http") != members {
			return fmt.Sprintf("%d members and %q in %q", members, texts, reason)
		}
		return ""
	})
}

func (a *applicant) founds() {
	a.t.Helper()
	wait.Until(a.t, "the end of Admit", func() bool { return isClosed(a.done) })
	if a.err != nil || a.o.InitialClusterState != "new" {
		a.t.Fatalf("state %q, error %v", a.o.InitialClusterState, a.err)
	}
}

// beginFounding runs the etcd of a founder until stop.
func beginFounding(t *testing.T, o ServerOptions) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var starting sync.WaitGroup
	starting.Go(func() {
		if s, err := StartServer(ctx, Unasked(o)); err == nil {
			s.Close()
			t.Errorf("%s has started", o.Name)
		}
	})
	stop = func() { cancel(); starting.Wait() }
	t.Cleanup(stop)
	cfg, _ := serverConfig(o) // StartServer reports that
	wait.Until(t, "the list of "+o.Name, func() bool {
		peers, _ := askPeers(ctx, cfg, []string{o.ListenPeer}, peerLimit)
		return len(peers[0].members) > 0
	})
	return stop
}

// misdirect makes the address of the last member lead to another member, as stale DNS does.
func misdirect(t *testing.T, options []ServerOptions, to int) *relay.Relay {
	r := relay.Start(t, relay.Options{To: options[to].ListenPeer})
	last := options[len(options)-1].ListenPeer
	for i := range options {
		options[i].InitialCluster = strings.Replace(options[i].InitialCluster, last, r.Endpoint, 1)
	}
	return r
}

func TestWaitingMemberCountsOnlyAsItself(t *testing.T) {
	t.Parallel()
	options := founderOptions(t, 3)
	r := misdirect(t, options, 1)
	first, second := apply(t, options[0], false), apply(t, options[1], false)
	first.waitsFor(1, "m3 at", "another member answers there")
	second.waitsFor(1, "m3 at", "another member answers there")

	stranger := founderOptions(t, 3)[2]
	apply(t, stranger, false)
	r.Redirect(stranger.ListenPeer)
	first.waitsFor(1, "m3 at", "another --etcd-initial-cluster")
}

func TestFounderThatHasBegunCountsOnlyAsItself(t *testing.T) {
	t.Parallel()
	options := founderOptions(t, 3)
	misdirect(t, options, 1)
	beginFounding(t, options[1])
	apply(t, options[0], false).waitsFor(1, "m3 at", "another member answers there")

	pair := founderOptions(t, 2)
	beginFounding(t, pair[1])
	apply(t, pair[0], false).founds()
}

func TestEmptyAnswerCountsForOneRound(t *testing.T) {
	t.Parallel()
	options := founderOptions(t, 4)
	first, second := apply(t, options[0], false), apply(t, options[1], false)
	first.waitsFor(2, "m3 at", "m4 at", "connection refused")
	second.stop()
	first.waitsFor(3)
	apply(t, options[2], false)
	apply(t, options[3], false)
	first.waitsFor(1, "m2 at")
}

func TestMemberThatHasKnownAClusterIsNotEmpty(t *testing.T) {
	t.Parallel()
	options := founderOptions(t, 2)
	known := apply(t, options[1], true)
	apply(t, options[0], false).waitsFor(1, "m2 at", "it has known a cluster")
	known.waitsFor(0, "no other member runs", "empty their data directories")
}

func TestFounderNamesARefusalOfTLS(t *testing.T) {
	t.Parallel()
	peers := []string{"https://" + freeport.Must(), "https://" + freeport.Must(), "https://" + freeport.Must()}
	ca, cert, key := certificates(t)
	member := func(i int) ServerOptions {
		o := freePorts(t, t.TempDir())
		o.Name, o.ListenPeer, o.InitialClusterState = fmt.Sprint("m", i+1), peers[i], stateAll
		o.InitialCluster = fmt.Sprintf("m1=%s,m2=%s,m3=%s", peers[0], peers[1], peers[2])
		o.CACert, o.Cert, o.Key = ca, cert, key
		return o
	}
	first := apply(t, member(0), false)
	apply(t, member(1), false)
	stranger := member(2)
	_, stranger.Cert, stranger.Key = certificates(t)
	third := apply(t, stranger, false)
	first.waitsFor(1, "m3 at", "this node refuses the certificate of another")
	third.waitsFor(2, "the other nodes refuse this node's certificate")
}

// A node may be recovered while the founders are stopped, so they must ask again.
func TestInterruptedFounderAsksAgain(t *testing.T) {
	t.Parallel()
	options := founderOptions(t, 3)
	stop := beginFounding(t, options[0])
	if err := restoreKey(t, options[2]); err == nil || !strings.Contains(err.Error(), "would split the cluster") {
		t.Fatalf("a recovery beside a founder: %v", err)
	}
	stop()
	writeEmptyLog(t, options[1])
	first, second := apply(t, options[0], false), apply(t, options[1], false)
	first.waitsFor(1, "m3 at")
	second.waitsFor(1, "m3 at")
	if kept, _ := filepath.Glob(filepath.Join(options[0].Dir, "member", "*")); len(kept) > 0 {
		t.Errorf("left behind: %v", kept)
	}
}

// writeEmptyLog leaves what a founder has if it is killed before it has stored the members.
func writeEmptyLog(t *testing.T, o ServerOptions, snapshots ...*walpb.Snapshot) {
	t.Helper()
	cfg, err := serverConfig(o)
	if err != nil {
		t.Fatal(err)
	}
	founded, _, _ := founders(cfg)
	metadata, _ := proto.Marshal(&pb.Metadata{NodeID: new(uint64(founded.MemberByName(o.Name).ID)), ClusterID: new(uint64(founded.ID()))})
	w, err := wal.Create(quiet(), datadir.ToWALDir(o.Dir), metadata)
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range snapshots {
		err = errors.Join(err, w.Save(&raftpb.HardState{Term: s.Term, Commit: s.Index}, nil), w.SaveSnapshot(s))
	}
	if err := errors.Join(err, w.Close()); err != nil {
		t.Fatal(err)
	}
}

// etcdutl snapshot restore writes a log of the first term too.
func TestRestoredSnapshotIsNoInterruptedFounding(t *testing.T) {
	t.Parallel()
	o := founderOptions(t, 3)[0]
	writeEmptyLog(t, o, &walpb.Snapshot{Index: new(uint64(3)), Term: new(uint64(1)), ConfState: &raftpb.ConfState{Voters: []uint64{1}}})
	if _, err := Admit(within(t, longEnough), o, false, etcdclient.Options{}); err != nil {
		t.Fatal(err)
	}
	if had, err := hasData(o.Dir); !had {
		t.Errorf("the data is gone: %v", err)
	}
}

func TestFoundingNeedsAdmit(t *testing.T) {
	t.Parallel()
	o := founderOptions(t, 3)[0]
	for _, o.InitialClusterState = range []string{"", "new", stateAll} {
		if _, err := StartServer(within(t, longEnough), o); err == nil || !strings.Contains(err.Error(), "Admit") {
			t.Errorf("state %q: error %v", o.InitialClusterState, err)
		}
	}
}

func TestMostMembersFoundNoClusterInAnyState(t *testing.T) {
	t.Parallel()
	options := founderOptions(t, 4)
	for i, state := range []string{"", "new", stateAll} {
		options[i].InitialClusterState = state
	}
	for _, a := range []*applicant{apply(t, options[0], false), apply(t, options[1], false), apply(t, options[2], false)} {
		a.waitsFor(1, "m4 at")
	}
}

// restoreSnapshot writes what etcdutl snapshot restore does, for a snapshot with the cluster's id and so many writes of it.
func restoreSnapshot(t *testing.T, o ServerOptions, writes int) {
	t.Helper()
	cfg, err := serverConfig(o)
	if err != nil {
		t.Fatal(err)
	}
	founded, _, _ := founders(cfg)
	if err := errors.Join(os.MkdirAll(datadir.ToSnapDir(o.Dir), 0o700), foundingLog(cfg, founded)); err != nil {
		t.Fatal(err)
	}
	db := backend.NewDefaultBackend(quiet(), datadir.ToBackendFileName(o.Dir))
	store := mvcc.NewStore(quiet(), db, &lease.FakeLessor{}, mvcc.StoreConfig{})
	for range writes {
		store.Put([]byte(registry.Root("").ClusterID()), []byte("restored"), lease.NoLease)
	}
	founded.SetBackend(schema.NewMembershipBackend(quiet(), db))
	voters, index, term := new(raftpb.ConfState), uint64(len(founded.Members())), uint64(1)
	for _, m := range founded.Members() {
		founded.AddMember(m, true)
		voters.Voters = append(voters.Voters, uint64(m.ID))
	}
	cindex.UpdateConsistentIndexForce(db.BatchTx(), index, term)
	w, err := wal.Open(quiet(), datadir.ToWALDir(o.Dir), &walpb.Snapshot{})
	if err != nil {
		t.Fatal(err)
	}
	_, _, _, err = w.ReadAll()
	err = errors.Join(err, w.SaveSnapshot(&walpb.Snapshot{Index: &index, Term: &term, ConfState: voters}), w.Close(), store.Close(), db.Close())
	if err != nil {
		t.Fatal(err)
	}
	awaitLogUnlocked(datadir.ToWALDir(o.Dir))
}

// startRestored starts members, and checks that each has the restored key.
func startRestored(t *testing.T, options ...ServerOptions) {
	t.Helper()
	var list []memberOptions
	for _, o := range options {
		list = append(list, memberOptions{ServerOptions: o})
	}
	for _, m := range startMembers(t, list) {
		res, err := m.Server.KV().Range(t.Context(), []byte(registry.Root("").ClusterID()), nil, mvcc.RangeOptions{})
		if err != nil || len(res.KVs) != 1 {
			t.Errorf("%s lacks the restored key: %v", m.o.Name, err)
		}
	}
}

func TestRestoredMemberIsNotEmpty(t *testing.T) {
	t.Parallel()
	options := founderOptions(t, 3)
	restoreSnapshot(t, options[0], 5)
	stop := beginFounding(t, options[0]) // as an earlier release does
	second, third := apply(t, options[1], false), apply(t, options[2], false)
	second.waitsFor(1, "m1 at", "etcdutl snapshot restore", "run muster recover there")
	stop()
	second.waitsFor(1, "m1 at", "connection refused")
	first := apply(t, options[0], true)
	first.waitsFor(2, "of revision 6", "it is empty", "run muster recover here")
	second.waitsFor(1, "m1 at", "etcdutl snapshot restore")
	first.stop()
	if _, err := Recover(within(t, longEnough), options[0], Recovery{Wait: registry.RecoveryWait{For: registry.NoWait}}); err != nil {
		t.Fatal(err)
	}
	second.stop()
	third.stop()
	startRestored(t, options...)
}

func TestRestoredMemberAvoidsEmptyFounders(t *testing.T) {
	t.Parallel()
	options := founderOptions(t, 2)
	beginFounding(t, options[1])
	restoreSnapshot(t, options[0], 5)
	if err := saveMember(options[0], "1"); err != nil { // the files were moved into the directory of an earlier member
		t.Fatal(err)
	}
	apply(t, options[0], true).waitsFor(1, "m2 at", "it is empty")
}

func TestMembersWithTheSameSnapshotStartTogether(t *testing.T) {
	t.Parallel()
	options := founderOptions(t, 3)
	for i, writes := range []int{5, 5, 6} {
		options[i].InitialClusterState = "existing"
		restoreSnapshot(t, options[i], writes)
	}
	applicants := []*applicant{apply(t, options[0], true), apply(t, options[1], true), apply(t, options[2], true)}
	applicants[0].waitsFor(1, "m3 at", "data that this node lacks")
	for _, a := range applicants {
		a.stop()
	}
	if err := os.RemoveAll(options[2].Dir); err != nil {
		t.Fatal(err)
	}
	restoreSnapshot(t, options[2], 5)
	startRestored(t, options...)
}

// etcd applies the founders one by one, and a kill may have left only the first in its database.
func TestKilledFounderIsNoClusterOfOneMember(t *testing.T) {
	t.Parallel()
	o := founderOptions(t, 3)[0]
	cfg, err := serverConfig(o)
	if err != nil {
		t.Fatal(err)
	}
	founded, _, _ := founders(cfg)
	self := founded.MemberByName(o.Name)
	var entries []*raftpb.Entry
	add := func(kind raftpb.EntryType, data []byte) {
		entries = append(entries, &raftpb.Entry{Type: kind.Enum(), Term: new(uint64(2)), Index: new(uint64(len(entries) + 1)), Data: data})
	}
	others := slices.DeleteFunc(founded.Members(), func(m *membership.Member) bool { return m.ID == self.ID })
	for _, m := range append([]*membership.Member{self}, others...) {
		member, _ := json.Marshal(m)
		change, _ := proto.Marshal(&raftpb.ConfChange{Type: raftpb.ConfChangeAddNode.Enum(), NodeId: new(uint64(m.ID)), Context: member})
		add(raftpb.EntryConfChange, change)
		for m == self && len(entries) < 100_000 { // these lengthen the moment in which it knows only itself
			add(raftpb.EntryNormal, nil)
		}
	}
	if err := os.MkdirAll(datadir.ToSnapDir(o.Dir), 0o700); err != nil {
		t.Fatal(err)
	}
	db := backend.NewDefaultBackend(quiet(), datadir.ToBackendFileName(o.Dir))
	founded.SetBackend(schema.NewMembershipBackend(quiet(), db))
	founded.AddMember(self, true)
	schema.CreateMetaBucket(db.BatchTx())
	cindex.UpdateConsistentIndexForce(db.BatchTx(), 1, 2)
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}
	metadata, _ := proto.Marshal(&pb.Metadata{NodeID: new(uint64(self.ID)), ClusterID: new(uint64(founded.ID()))})
	w, err := wal.Create(quiet(), datadir.ToWALDir(o.Dir), metadata)
	if err == nil {
		err = errors.Join(w.Save(&raftpb.HardState{Term: new(uint64(2)), Commit: new(uint64(len(entries)))}, entries), w.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
	awaitLogUnlocked(datadir.ToWALDir(o.Dir))
	var log locked.Buffer
	o.Logger = slog.New(slog.NewTextHandler(&log, nil))
	awaitWait(t, o, func() bool { return log.Contains("waiting for most members") })
	if log.Contains("differs from the stored members") {
		t.Errorf("it has compared its settings with a part of its members:\n%s", log.String())
	}
}

// awaitWait runs Start until it says that it waits.
func awaitWait(t *testing.T, o ServerOptions, says func() bool) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	var err error
	go func() {
		defer close(ended)
		_, err = Start(ctx, o, false, etcdclient.Options{})
	}()
	defer func() { cancel(); <-ended }()
	wait.Until(t, "the start says what it waits for", func() bool {
		if isClosed(ended) {
			t.Fatalf("the start has ended: %v", err)
		}
		return says()
	})
}

// The member that runs answers Admit, and then tells etcd no version, like one that has just been killed.
func TestJoiningMemberOutlastsTheOthers(t *testing.T) {
	t.Parallel()
	o := founderOptions(t, 1)[0]
	var members []*membership.Member
	var attempts atomic.Int64
	other := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/members" {
			w.Header().Set(headerCluster, "7")
			_ = json.NewEncoder(w).Encode(members) // the other side reports a failure
			return
		}
		if r.URL.Path == "/version" {
			attempts.Add(1)
		}
		http.NotFound(w, r)
	}))
	url := "http://" + other.Listener.Addr().String()
	o.InitialCluster += ",other=" + url
	members = []*membership.Member{
		{ID: 1, RaftAttributes: membership.RaftAttributes{PeerURLs: []string{o.ListenPeer}}},
		{ID: 2, RaftAttributes: membership.RaftAttributes{PeerURLs: []string{url}}, Attributes: membership.Attributes{Name: "other", ClientURLs: []string{url}}},
	}
	other.Start()
	defer other.Close()
	var log locked.Buffer
	o.Logger = slog.New(slog.NewTextHandler(&log, nil))
	awaitWait(t, o, func() bool { return attempts.Load() >= 2 && log.Contains("incompatible with current running cluster") })
	if kept, _ := filepath.Glob(filepath.Join(o.Dir, "member", "before-*")); len(kept) > 0 {
		t.Errorf("the attempts have left %v", kept)
	}
}
