package etcd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.uber.org/zap"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry/etcd/internal/founding"
	"github.com/muster-io/muster/registry/etcdclient"
)

// joinRetry is the pause between attempts to join, and joinLimit bounds one.
const joinRetry, joinLimit = 250 * time.Millisecond, 10 * time.Second

// founders returns the cluster that the settings would found, and the peer URLs of its other members.
func founders(cfg *embed.Config) (cluster *membership.RaftCluster, others []string, err error) {
	urls, err := types.NewURLsMap(cfg.InitialCluster)
	if err == nil {
		cluster, err = membership.NewClusterFromURLsMap(zap.NewNop(), cfg.InitialClusterToken, urls)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("--etcd-initial-cluster: %w", err)
	}
	return cluster, slices.DeleteFunc(cluster.PeerURLs(), func(u string) bool { return u == ownPeerURL(cfg) }), nil
}

func ownPeerURL(cfg *embed.Config) string { return cfg.AdvertisePeerUrls[0].String() }

// Start returns a voting member of its cluster, by [Admit], [StartServer] and [Server.Promote]. It begins
// again if the other members have stopped or changed between the first two.
func Start(ctx context.Context, o ServerOptions, known bool, client etcdclient.Options) (*Server, error) {
	waits := waitReporter{o: o}
	for {
		admitted, err := Admit(ctx, o, known, client)
		if err != nil {
			return nil, err
		}
		s, err := StartServer(ctx, admitted)
		if _, again := errors.AsType[notJoined](err); again {
			if err := waits.pause(ctx, err.Error(), rejoinPause); err != nil {
				return nil, err
			}
			continue
		}
		if err != nil {
			return nil, err
		}
		if err := s.Promote(ctx); err != nil {
			s.Close()
			return nil, err
		}
		return s, nil
	}
}

// rejoinPause is longer than joinRetry, because each attempt creates a database.
const rejoinPause = time.Second

// A waitReporter tells WaitsToJoin and the log why a node has not joined its cluster.
type waitReporter struct {
	o   ServerOptions
	due time.Time // of the next line in the log
}

// pause reports the reason, and returns it as an error if ctx ends.
func (w *waitReporter) pause(ctx context.Context, reason string, length time.Duration) error {
	if w.o.WaitsToJoin != nil {
		w.o.WaitsToJoin(reason)
	}
	if !time.Now().Before(w.due) && w.o.Logger != nil {
		w.due = time.Now().Add(waitSaid)
		w.o.Logger.Warn("this node waits to join its cluster", "dir", w.o.Dir, "reason", reason)
	}
	if !pause.Sleep(ctx, length) {
		return fmt.Errorf("the node with %s has not joined its cluster: %s: %w", w.o.Dir, reason, ctx.Err())
	}
	return nil
}

// Admit compares a member's directory with what the other members know, and returns the options
// for [StartServer]. Call [Server.Promote] after that. known says that the node has been part of
// a cluster, so that it must not found one. client has the credentials for the other members.
//
// A member without data is refused if the cluster still counts on its data. If the cluster does
// not list it, it is added as a learner, which cannot cost the quorum. It founds a cluster only together
// with all other members. Admit waits for them until ctx ends, and answers at the peer port meanwhile.
func Admit(ctx context.Context, o ServerOptions, known bool, client etcdclient.Options) (ServerOptions, error) {
	o.admitted = true
	cfg, err := serverConfig(o)
	if err != nil {
		return o, err
	}
	founded, others, err := founders(cfg)
	if err != nil {
		return o, err
	}
	a := admission{o: o, cfg: cfg, client: client, founders: founded, others: others}
	a.origin = founding.Origin{Cluster: founded.ID().String(), Revision: founding.EmptyRevision}
	if err := checkMemberDir(o); err != nil {
		return o, err
	}
	switch unfinished, err := unfinishedSwap(o.Dir); {
	case err != nil:
		return o, err
	case unfinished != nil && !unfinished.moved:
		return o, fmt.Errorf("a recovery of %s was interrupted: run muster recover again", o.Dir)
	}
	if err := dropDraft(o.Dir); err != nil {
		return o, err
	}
	if len(others) > 0 && savedID(o.Dir) == "" {
		if err := a.checkHost(ctx); err != nil {
			return o, err
		}
	}
	if len(others) > 0 {
		if err := a.checkLeftover(known); err != nil {
			return o, err
		}
	}
	if kept, err := a.keepsData(ctx); err != nil || kept {
		return o, err
	}
	if len(others) == 0 {
		if err := checkEmptyAndAlone(o, known); err != nil {
			return o, err
		}
		return o, a.setDataAside()
	}
	knowsCluster := known || marked(o.Dir, markRestoring) || cfg.ClusterState == embed.ClusterStateFlagExisting || marked(o.Dir, markJoins)
	machine := founding.New(founding.Node{URL: ownPeerURL(cfg), Founders: listOf(founded.Members()), Origin: a.origin, KnowsCluster: knowsCluster})
	action, err := a.awaitCluster(ctx, machine)
	if err != nil || action == founding.Found && a.origin.Restored() {
		return a.o, err
	}
	return a.o, a.setDataAside()
}

// checkEmptyAndAlone refuses a member that has neither data nor other members, unless it is new.
func checkEmptyAndAlone(o ServerOptions, known bool) error {
	if marked(o.Dir, markRestoring) {
		return fmt.Errorf("a recovery of %s from a backup was interrupted: run muster recover again; to start without that backup, delete %s", o.Dir, filepath.Join(o.Dir, markRestoring))
	}
	if known {
		return fmt.Errorf("%s is empty, but this node has been part of a cluster: put that directory back, or restore a backup with muster recover --backup FILE and this node's settings", o.Dir)
	}
	return nil
}

// awaitCluster drives the machine until it founds or joins. a.o then has the options for that.
func (a *admission) awaitCluster(ctx context.Context, machine *founding.Machine) (founding.Action, error) {
	a.says.Store(new(machine.Says()))
	stop, err := a.answerPeers(ctx)
	if err != nil {
		return 0, err
	}
	defer stop()
	waits := waitReporter{o: a.o}
	for {
		peers, answers, err := a.askRound(ctx, machine.Asks())
		if err != nil {
			return 0, err
		}
		step := machine.Decide(answers)
		a.says.Store(new(machine.Says()))
		if step.Action == founding.Refuse {
			return 0, a.refuse(peers[step.Via])
		}
		if err := cmp.Or(a.checkCluster(ctx, peers), ctx.Err()); err != nil { // the end of ctx may have cut the check short
			return 0, err
		}
		var reason string
		switch step.Action {
		case founding.Found, founding.Join:
			if step.Action == founding.Join {
				a.join(peers[step.Via])
			}
			if a.o.WaitsToJoin != nil {
				a.o.WaitsToJoin("")
			}
			return step.Action, nil
		case founding.AskToAdd:
			if err := setMark(a.o.Dir, markJoins); err != nil {
				return 0, err
			}
			reason = a.add(ctx, peers[step.Via])
		default:
			reason = a.describeWait(step, peers, answers)
		}
		if err := waits.pause(ctx, reason, joinRetry); err != nil {
			return 0, err
		}
	}
}

// admission is one call of Admit.
type admission struct {
	o        ServerOptions
	cfg      *embed.Config
	client   etcdclient.Options
	founders *membership.RaftCluster // the cluster that these settings found
	others   []string
	origin   founding.Origin                 // of the cluster that this node would found
	says     atomic.Pointer[founding.Waiter] // what the peer port answers
	checked  bool                            // checkCluster has asked a member
}

// checkHost refuses the settings of another node. A member dials the others, so it could otherwise
// take that node's place.
func (a *admission) checkHost(ctx context.Context) error {
	own := a.cfg.AdvertisePeerUrls[0]
	whose := fmt.Sprintf("this folder is %s's: its settings are those of member %s", own.Hostname(), a.o.Name)
	const advice = "give this node its own folder or settings; muster cluster add writes those of a new node"
	peers, err := askPeers(ctx, a.cfg, []string{own.String()}, peerLimit)
	if err != nil {
		return err
	}
	if peers[0].member(own.String()) != nil { // this process does not listen yet
		return fmt.Errorf("%s, which runs at %s; %s", whose, &own, advice)
	}
	if local, known := isLocal(ctx, own.Hostname()); local || !known {
		return nil
	}
	for _, other := range a.others { // behind NAT, none is local
		u, err := url.Parse(other)
		if err != nil || u.Port() != a.cfg.ListenPeerUrls[0].Port() || !wildcard(a.cfg.ListenPeerUrls[0]) {
			continue
		}
		if local, _ := isLocal(ctx, u.Hostname()); local {
			return fmt.Errorf("%s, but this machine is %s; %s", whose, u.Hostname(), advice)
		}
	}
	return nil
}

// isLocal reports whether a host is this machine.
func isLocal(ctx context.Context, host string) (local, known bool) {
	ctx, cancel := context.WithTimeout(ctx, peerLimit)
	defer cancel()
	ips, err := net.DefaultResolver.LookupIP(ctx, "ip", host)
	own, errOwn := net.InterfaceAddrs()
	for _, address := range own {
		if network, ok := address.(*net.IPNet); ok && slices.ContainsFunc(ips, network.IP.Equal) {
			return true, true
		}
	}
	return slices.ContainsFunc(ips, net.IP.IsLoopback), err == nil && errOwn == nil
}

// setDataAside makes room for a new member. etcd would overwrite a database that has lost its log.
func (a *admission) setDataAside() error {
	name, err := asideName(a.o.Dir)
	if err != nil {
		return err
	}
	if err := setAside(a.o.Dir, name); err != nil {
		return err
	}
	kept, err := keptIn(a.o.Dir, name)
	if err != nil {
		return err
	}
	if kept != "" && a.o.Logger != nil {
		a.o.Logger.Warn("kept the former etcd data; delete it when all is well", "dir", kept)
	}
	// With the record of the former member, a start that fails would pass for one that has run.
	if err := os.Remove(memberFile(a.o.Dir)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("forget the former etcd member: %w", err)
	}
	return nil
}

// keepsData reports whether the member has a cluster's data, which checkData leaves in place.
func (a *admission) keepsData(ctx context.Context) (bool, error) {
	if had, err := hasData(a.o.Dir); err != nil || !had || a.origin.Restored() {
		return false, err
	}
	if err := a.checkData(ctx); err != nil {
		return false, err
	}
	return hasData(a.o.Dir)
}

// checkData looks for a majority of a cluster that does not know this member's data. If the member has
// run before, that is another cluster, which may have the same ids and would overwrite the data.
// If it has never been ready, it has tried to found a cluster that existed, and begins again.
func (a *admission) checkData(ctx context.Context) error {
	peers, err := askPeers(ctx, a.cfg, a.others, peerLimit)
	if err != nil {
		return err
	}
	_, err = os.Stat(memberFile(a.o.Dir))
	ran := !errors.Is(err, os.ErrNotExist)
	var strangers []string
	var former *membership.Member // this member, at another address
	for _, p := range peers {
		self := p.member(ownPeerURL(a.cfg))
		if self == nil && ran {
			if self = a.findMoved(p); self != nil {
				former = self
			}
		}
		if !p.runs() || started(self) || !ran && (self != nil || p.cluster != a.founders.ID()) {
			continue
		}
		strangers = append(strangers, p.url)
		switch {
		case len(strangers) <= len(p.members)/2:
		case ran:
			if err := a.checkCluster(ctx, peers); err != nil {
				return fmt.Errorf("%w. But if the nodes at %s have started on empty disks, keep this directory: stop them, empty their data directories, and run muster recover here",
					err, strings.Join(strangers, " and "))
			}
			return fmt.Errorf("the etcd at %s does not know the data in %s. If those nodes have started on empty disks, stop them, empty their data directories, and run muster recover here. "+
				"If they have the cluster's data, rename %s and start this node again", strings.Join(strangers, " and "), a.o.Dir, datadir.ToMemberDir(a.o.Dir))
		default:
			if err := setMark(a.o.Dir, markJoins); err != nil {
				return err
			}
			return a.setDataAside()
		}
	}
	if former == nil {
		return nil
	}
	// A copy of the data must not take the place of a member that runs.
	if peers, err = askPeers(ctx, a.cfg, former.PeerURLs, peerLimit); err != nil {
		return err
	}
	for _, p := range peers {
		if m := p.member(p.url); m != nil && m.ID == former.ID && !slices.Contains(a.others, p.url) {
			return fmt.Errorf("the etcd data in %s are those of member %s, which still runs at %s: stop that node, or give this one an empty --data-dir and another --etcd-name", a.o.Dir, former.Name, p.url)
		}
	}
	return nil
}

// findMoved returns the entry of this member in a list that lacks its peer URL, or nil.
func (a *admission) findMoved(p peer) *membership.Member {
	id := savedID(a.o.Dir)
	for _, m := range p.members {
		if m.ID.String() == id || id == "" && m.Name == a.o.Name {
			return m
		}
	}
	return nil
}

// checkCluster shows CheckCluster the cluster id of the members that run, once. A refusal after the join
// would leave a member that the cluster counts on. If no member tells the id within joinLimit, the
// start goes on, because the cluster may need this member's vote before it can answer.
func (a *admission) checkCluster(ctx context.Context, peers []peer) error {
	running := slices.DeleteFunc(slices.Clone(peers), func(p peer) bool { return !p.runs() })
	if a.o.CheckCluster == nil || a.checked || len(running) == 0 {
		return nil
	}
	a.checked = true
	ctx, cancel := context.WithTimeout(ctx, joinLimit)
	defer cancel()
	for i := 0; ; i++ {
		id, err := a.readClusterID(ctx, running[i%len(running)])
		if err == nil {
			return a.o.CheckCluster(id)
		}
		if pause.Sleep(ctx, joinRetry) {
			continue
		}
		if a.o.Logger != nil {
			a.o.Logger.Warn("cannot compare the data directory's cluster id with that of the other nodes yet", "error", err)
		}
		return nil
	}
}

func (a *admission) readClusterID(ctx context.Context, p peer) (string, error) {
	st, err := a.connect(ctx, p)
	if err != nil {
		return "", err
	}
	defer st.Close()
	res, err := st.Client().Get(ctx, a.o.ClusterKey, clientv3.WithSerializable())
	switch {
	case err != nil:
		return "", fmt.Errorf("read %s: %w", a.o.ClusterKey, err)
	case types.ID(res.Header.ClusterId) != p.cluster:
		return "", fmt.Errorf("another etcd answers at the client address of %s", p.url)
	case len(res.Kvs) == 0: // the first daemon may be about to write it
		return "", fmt.Errorf("the registry has no %s", a.o.ClusterKey)
	}
	return string(res.Kvs[0].Value), nil
}

// connect opens a client of a member that has started.
func (a *admission) connect(ctx context.Context, p peer) (*etcdclient.Store, error) {
	client := a.client
	client.Endpoints = p.member(p.url).ClientURLs
	client.FailFast = true
	client.DialTimeout = cmp.Or(client.DialTimeout, etcdclient.BriefDialTimeout)
	return etcdclient.Open(ctx, client)
}

// refuse explains how to replace a member that has lost its data. The mark says at later starts that
// a cluster exists.
func (a *admission) refuse(p peer) error {
	has := fmt.Sprintf("the data directory is empty (no etcd data in %s)", a.o.Dir)
	if a.origin.Restored() {
		has = fmt.Sprintf("%s has only a snapshot that etcdutl has restored", a.o.Dir)
	}
	return errors.Join(fmt.Errorf("%s, but %s knows this node as member %s, which had data. If its disk is not mounted, mount it. "+
		"If the data is lost and most nodes still have theirs, run muster cluster remove %[3]s on one of those. If most have lost theirs, stop a node that has its data, run muster recover there and start it. "+
		"Then start this node again, and it joins (docs/troubleshoot.md)", has, p.url, p.member(ownPeerURL(a.cfg)).ID), setMark(a.o.Dir, markJoins))
}

// add has the cluster of p add this member as a learner. It returns what the node waits for.
func (a *admission) add(ctx context.Context, p peer) (waits string) {
	if i := slices.IndexFunc(p.members, func(m *membership.Member) bool { return m.IsLearner }); i >= 0 {
		return fmt.Sprintf("member %s at %s is joining, and etcd takes one at a time", p.members[i].ID, p.members[i].PeerURLs)
	}
	ctx, cancel := context.WithTimeout(ctx, joinLimit)
	defer cancel()
	st, err := a.connect(ctx, p)
	if err != nil {
		return err.Error()
	}
	defer st.Close()
	list, err := st.Client().MemberList(ctx)
	switch {
	case err != nil:
		return "list the members: " + err.Error()
	case types.ID(list.Header.ClusterId) != p.cluster:
		return fmt.Sprintf("%s advertises %s, where another etcd answers: correct its --etcd-advertise-client", p.url, p.member(p.url).ClientURLs)
	}
	if _, err := st.Client().MemberAddAsLearner(ctx, []string{ownPeerURL(a.cfg)}); err != nil {
		return "etcd does not add a member yet: " + err.Error()
	}
	return "it has been added as a learner"
}

// join sets the options to the members that the cluster has now, as etcd demands.
func (a *admission) join(p peer) {
	var entries []string
	for _, m := range p.members {
		name := m.ID.String() // only the own name matters, and those that have not started have none
		if m == p.member(ownPeerURL(a.cfg)) {
			name = a.o.Name
		}
		for _, url := range m.PeerURLs {
			entries = append(entries, name+"="+url)
		}
	}
	a.o.InitialCluster, a.o.InitialClusterState = strings.Join(entries, ","), embed.ClusterStateFlagExisting
}

// Promote gives this member its vote if it is a learner, which serves no clients. It waits until
// the member has caught up, or ctx ends.
func (s *Server) Promote(ctx context.Context) error {
	server := s.etcd.Server
	for said := time.Now(); server.IsLearner(); {
		_, err := server.PromoteMember(ctx, uint64(server.MemberID()))
		if err != nil && time.Since(said) >= waitSaid {
			said = time.Now()
			s.log.log.Warn("this member has no vote yet; if etcd has users, run etcdctl member promote as root", "member", server.MemberID().String(), "error", err)
		}
		if !pause.Sleep(ctx, joinRetry) {
			return fmt.Errorf("promote etcd member %s: %w", server.MemberID(), ctx.Err())
		}
	}
	return nil
}
