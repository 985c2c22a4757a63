package etcd

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"

	"go.etcd.io/etcd/api/v3/version"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
	"go.etcd.io/etcd/server/v3/storage/datadir"

	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
)

// stateAll is the initial cluster state in which an empty member founds a cluster only if, in one round
// of questions, each other member of its settings is empty too. A member with data never counts as
// empty, and neither does one that is away. So no cluster is founded beside one that has its data.
//
// Two kinds of member count as empty:
//   - One that waits in Admit, and may itself found. It says so at its peer port.
//   - One whose etcd has begun to found the same cluster, while nobody in its list has started. It cannot
//     start without the others, so they would otherwise wait for ever.
//
// A founder that stops before any election has promised nothing, and is empty again at its next start.
// It then asks anew, because another node may have been recovered meanwhile.
const stateAll = "all"

// The headers of a waiting member's answer.
const (
	headerMember   = "Muster-Member"   // its id among the founders
	headerFounding = "Muster-Founding" // the id of the cluster that its settings would found
	headerWaits    = "Muster-Waits"    // waitsToFound or waitsToJoin

	waitsToFound = "to-found"
	waitsToJoin  = "to-join"
)

// A waiter is the answer of a member that has no data, and whose etcd does not run.
type waiter struct {
	member, founding string
	mayFound         bool
}

// waiterOf returns nil for the answer of anything but a waiting member.
func waiterOf(h http.Header) *waiter {
	if h.Get(headerWaits) == "" {
		return nil
	}
	return &waiter{member: h.Get(headerMember), founding: h.Get(headerFounding), mayFound: h.Get(headerWaits) == waitsToFound}
}

// answerPeers serves the peer port until stop, which frees the port for etcd. To etcd, and to Admit of
// earlier releases, the answer looks like that of a member which is down.
func (a *admission) answerPeers(ctx context.Context) (stop func(), err error) {
	var ln net.Listener
	pause.WhileHeld(ctx, func() bool { // a killed daemon may still be exiting
		ln, err = forksafe.Listen("tcp", a.cfg.ListenPeerUrls[0].Host)
		return errors.Is(err, syscall.EADDRINUSE)
	})
	if err != nil {
		return nil, explainStart(a.o, err)
	}
	if a.cfg.ListenPeerUrls[0].Scheme == "https" {
		ln = tls.NewListener(ln, &tls.Config{GetConfigForClient: a.demandPeerCertificate})
	}
	server := &http.Server{
		ReadHeaderTimeout: peerAnswerLimit,
		ErrorLog:          log.New(io.Discard, "", 0), // whoever asks reports a refused handshake
		Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set(headerMember, a.founders.MemberByName(a.cfg.Name).ID.String())
			w.Header().Set(headerFounding, a.founders.ID().String())
			w.Header().Set(headerWaits, waitsToFound)
			if a.joins.Load() {
				w.Header().Set(headerWaits, waitsToJoin)
			}
			http.Error(w, "this member has no data, and waits for the others", http.StatusServiceUnavailable)
		}),
	}
	server.SetKeepAlivesEnabled(false)
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(ln) }) // the other members report a port that has failed
	return func() {
		_ = server.Close() // nothing was written
		serving.Wait()
	}, nil
}

// demandPeerCertificate reads the files for each handshake, since an operator may mend them during the wait.
func (a *admission) demandPeerCertificate(*tls.ClientHelloInfo) (*tls.Config, error) {
	config, err := peerTLS(a.cfg.PeerTLSInfo)
	if err != nil {
		return nil, err
	}
	config.ClientCAs, config.ClientAuth = config.RootCAs, tls.RequireAndVerifyClientCert
	return config, nil
}

// awaitedFounders names the members that have not said in this round that they are empty, or returns "".
func (a *admission) awaitedFounders(ctx context.Context, peers []peer) string {
	var awaited []string
	for _, p := range peers {
		m := listedAt(a.founders.Members(), p.url)
		if why := a.whyNotEmpty(ctx, p, m); why != "" {
			awaited = append(awaited, fmt.Sprintf("%s at %s (%s)", m.Name, p.url, why))
		}
	}
	if len(awaited) == 0 {
		return ""
	}
	slices.Sort(awaited)
	reason := "a new cluster needs each member to be empty, so this node waits for " + strings.Join(awaited, ", and for ")
	if refusal := describeRefusals(peers); refusal != "" {
		return reason + "; " + refusal
	}
	return reason
}

// whyNotEmpty returns "" if p is the answer of the founder m, and if that founder is empty.
func (a *admission) whyNotEmpty(ctx context.Context, p peer, m *membership.Member) string {
	const (
		otherList   = "it has another --etcd-initial-cluster, or its name leads to another cluster"
		otherMember = "another member answers there, so its name may still have an old address"
	)
	switch w := p.waiter; {
	case p.err != nil:
		return "no answer: " + safetext.Escape(p.err.Error())
	case w != nil && w.founding != a.founders.ID().String():
		return otherList
	case w != nil && w.member != m.ID.String():
		return otherMember
	case w != nil && !w.mayFound:
		return "it has known a cluster, and only joins one; to begin anew, stop all nodes and empty their data directories"
	case w != nil:
		return ""
	case p.cluster == 0:
		return "what answers there is no member of etcd"
	case p.cluster != a.founders.ID():
		return otherList
	case !a.isFounding(p):
		return "it has etcd data, and has not started yet"
	}
	switch same, err := a.answersAs(ctx, p.url, m.ID); {
	case err != nil:
		return "no answer: " + safetext.Escape(err.Error())
	case !same:
		return otherMember
	}
	return ""
}

// isFounding reports whether p lists exactly the founders, and none of them has started.
func (a *admission) isFounding(p peer) bool {
	isNewFounder := func(m *membership.Member) bool { return a.founders.Member(m.ID) != nil && !started(m) }
	return len(p.members) == len(a.founders.Members()) && !slices.ContainsFunc(p.members, func(m *membership.Member) bool { return !isNewFounder(m) })
}

// answersAs reports whether the etcd at url, which lists the member id, is that member. etcd's peer port has no
// request for that. But etcd opens a stream only for another member: it does not find itself among its
// peers, and any other member fails at the next check, for the missing addressee. Neither changes anything.
func (a *admission) answersAs(ctx context.Context, url string, id types.ID) (bool, error) {
	transport, err := peerTransport(a.cfg, peerLimit)
	if err != nil {
		return false, err
	}
	ctx, cancel := context.WithTimeout(ctx, peerAnswerLimit)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url+rafthttp.RaftStreamPrefix+"/message/"+id.String(), nil)
	if err != nil {
		return false, err
	}
	req.Header.Set(headerCluster, a.founders.ID().String())
	req.Header.Set("X-Server-Version", version.Version)
	req.Header.Set("X-Min-Cluster-Version", version.MinClusterVersion)
	res, err := transport.RoundTrip(req)
	if err != nil {
		return false, err
	}
	defer res.Body.Close()
	return res.StatusCode == http.StatusNotFound && res.Header.Get(headerCluster) == a.founders.ID().String(), nil
}

// dropFounding deletes the files of a founder that has not taken part in any election. They hold only the list of members.
func (a *admission) dropFounding() error {
	for _, part := range memberParts() {
		if err := os.RemoveAll(filepath.Join(datadir.ToMemberDir(a.o.Dir), part)); err != nil {
			return fmt.Errorf("delete what an interrupted founding has left: %w", err)
		}
	}
	return nil
}

// checkAdmitted keeps a caller that has left out Admit from founding a cluster without asking the other members.
func checkAdmitted(o ServerOptions) error {
	if o.InitialClusterState != stateAll || !strings.Contains(o.InitialCluster, ",") {
		return nil
	}
	had, err := hasData(o.Dir)
	if err == nil && !had {
		return fmt.Errorf("%s is empty, and its initial cluster state is %s: start it with the options that Admit returns", o.Dir, stateAll)
	}
	return err
}
