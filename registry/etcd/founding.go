package etcd

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/version"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"

	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry/etcd/internal/founding"
)

// This file has the questions and answers at the peer port, from which package founding decides.

// The headers of a waiting member's answer.
const (
	headerMember   = "Muster-Member"   // its id among the founders
	headerFounding = "Muster-Founding" // the id of the cluster that it would found
	headerWaits    = "Muster-Waits"    // waitsToFound, waitsToJoin or waitsRestored
	headerRevision = "Muster-Revision" // of its restored data

	waitsToFound  = "to-found"
	waitsToJoin   = "to-join"
	waitsRestored = "restored" // a release that does not know this word takes it for waitsToJoin
)

// waiterOf returns nil for the answer of anything but a waiting member.
func waiterOf(h http.Header) *founding.Waiter {
	waits := h.Get(headerWaits)
	if waits == "" {
		return nil
	}
	w := &founding.Waiter{Member: h.Get(headerMember), OnlyJoins: waits != waitsToFound}
	w.Origin = founding.Origin{Cluster: h.Get(headerFounding), Revision: founding.EmptyRevision}
	if revision, err := strconv.ParseInt(h.Get(headerRevision), 10, 64); err == nil {
		w.Origin.Revision = revision
		w.OnlyJoins = waits != waitsRestored
	}
	return w
}

func setWaiter(h http.Header, w founding.Waiter) {
	h.Set(headerMember, w.Member)
	h.Set(headerFounding, w.Origin.Cluster)
	h.Set(headerWaits, waitsToFound)
	if w.Origin.Restored() {
		h.Set(headerWaits, waitsRestored)
		h.Set(headerRevision, strconv.FormatInt(w.Origin.Revision, 10))
	}
	if w.OnlyJoins {
		h.Set(headerWaits, waitsToJoin)
	}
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
			setWaiter(w.Header(), *a.says.Load())
			http.Error(w, "this member waits for the others", http.StatusServiceUnavailable)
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

func listOf(members []*membership.Member) (list founding.List) {
	for _, m := range members {
		list = append(list, founding.Member{ID: m.ID.String(), Name: m.Name, URLs: m.PeerURLs, Started: started(m), Learner: m.IsLearner})
	}
	return list
}

// askRound returns what each URL has said, and the facts in that.
func (a *admission) askRound(ctx context.Context, urls []string) ([]peer, []founding.Answer, error) {
	peers, err := askPeers(ctx, a.cfg, urls, peerLimit)
	if err != nil {
		return nil, nil, err
	}
	answers := make([]founding.Answer, len(peers))
	var asking sync.WaitGroup
	for i := range peers {
		asking.Go(func() {
			p, answer := &peers[i], &answers[i]
			*answer = founding.Answer{URL: p.url, Waiter: p.waiter, Members: listOf(p.members)}
			if p.cluster != 0 {
				answer.Cluster = p.cluster.String()
			}
			if answer.SeemsNew() {
				answer.IsItself, answer.Revision, p.err = examineFounder(ctx, *p)
			}
			answer.Failed = p.err != nil
		})
	}
	asking.Wait()
	return peers, answers, ctx.Err()
}

// examineFounder reports whether the etcd of p is the member that it lists at its address, and its revision.
//
// etcd's peer port has no request for the first. But etcd opens a stream only for another member: it does not
// find itself among its peers, and any other member fails at the next check, for the missing addressee. Neither
// changes anything.
func examineFounder(ctx context.Context, p peer) (isItself bool, revision int64, _ error) {
	ctx, cancel := context.WithTimeout(ctx, peerAnswerLimit)
	defer cancel()
	get := func(path, body string) (*http.Response, error) {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, p.url+path, strings.NewReader(body))
		if err != nil {
			return nil, err
		}
		req.Header.Set(headerCluster, p.cluster.String())
		req.Header.Set("X-Server-Version", version.Version)
		req.Header.Set("X-Min-Cluster-Version", version.MinClusterVersion)
		return p.transport.RoundTrip(req)
	}
	stream, err := get(rafthttp.RaftStreamPrefix+"/message/"+p.member(p.url).ID.String(), "")
	if err != nil {
		return false, 0, err
	}
	_ = stream.Body.Close() // it was only read
	if stream.StatusCode != http.StatusNotFound || stream.Header.Get(headerCluster) != p.cluster.String() {
		return false, 0, nil
	}
	res, err := get(etcdserver.PeerHashKVPath, "{}")
	if err != nil {
		return false, 0, err
	}
	defer res.Body.Close()
	var hash pb.HashKVResponse
	if json.NewDecoder(io.LimitReader(res.Body, maxMemberList)).Decode(&hash) != nil || hash.Header == nil {
		return false, 0, fmt.Errorf("it does not tell its revision, and has HTTP status %d", res.StatusCode)
	}
	return true, hash.Header.Revision, nil
}

// describeWait words a step that waits.
func (a *admission) describeWait(step founding.Step, peers []peer, answers []founding.Answer) string {
	refusal := describeRefusals(peers)
	if step.Action == founding.AwaitCluster {
		return cmp.Or(refusal, a.describeAbsence(peers))
	}
	members, need, advice := listOf(a.founders.Members()), "a new cluster needs each member to be empty", refusal
	switch {
	case step.Action == founding.AwaitWitnesses:
		members, need = answers[step.Via].Members, "half of the voters must confirm that this member has not run before"
		advice = cmp.Or(refusal, "start them; if most nodes have lost their data, run muster recover on one that has it")
	case a.origin.Restored():
		need = fmt.Sprintf("data that etcdutl has restored needs the same snapshot, of revision %d, on each member", a.origin.Revision)
		advice = cmp.Or(refusal, "to go on from this node's data alone, stop it and run muster recover here")
	}
	var awaited []string
	for _, w := range step.Awaited {
		p := peers[w.Answer]
		m := members.At(p.url)
		awaited = append(awaited, fmt.Sprintf("%s at %s (%s)", safetext.Escape(cmp.Or(m.Name, m.ID)), safetext.Escape(p.url), describeReason(w.Why, p)))
	}
	if len(awaited) == 0 { // the next round asks the voters that the settings lack
		awaited = []string{"their answers"}
	}
	slices.Sort(awaited)
	return strings.TrimSuffix(need+", so this node waits for "+strings.Join(awaited, ", and for ")+"; "+advice, "; ")
}

func describeReason(why founding.Reason, p peer) string {
	if why == founding.NoAnswer && p.err != nil {
		return "no answer: " + safetext.Escape(p.err.Error())
	}
	return map[founding.Reason]string{
		founding.NoAnswer:     "it names no members yet",
		founding.NoEtcd:       "what answers there is no member of etcd",
		founding.OtherCluster: "it has another --etcd-initial-cluster, or its name leads to another cluster",
		founding.OtherMember:  "another member answers there, so its name may still have an old address",
		founding.OnlyJoins:    "it has known a cluster, and only joins one; to begin anew, stop all nodes and empty their data directories",
		founding.HasData:      "it has etcd data, and has not started yet",
		founding.IsEmpty:      "it is empty",
		founding.IsRestored:   "it has data that this node lacks, as after etcdutl snapshot restore; to go on from that data, stop that node and run muster recover there",
	}[why]
}

// describeAbsence words the wait of a node that only joins, while no member runs.
func (a *admission) describeAbsence(peers []peer) string {
	if i := slices.IndexFunc(peers, func(p peer) bool { return p.silent }); i >= 0 {
		return peers[i].url + " takes connections and does not answer; it may have the cluster's data"
	}
	anew := "this node has known a cluster, so to begin anew, stop all nodes and empty their data directories"
	if marked(a.o.Dir, markRestoring) {
		anew = "a recovery of this node was interrupted, so run muster recover here again, unless another node has been recovered"
	} else if a.o.InitialClusterState == embed.ClusterStateFlagExisting {
		anew = "if the cluster has never run, start all nodes without --etcd-initial-cluster-state"
	}
	absence := "no other member runs: start them; if only one has its data, run muster recover there; if none has, run muster recover --backup FILE on one; " + anew
	if i := slices.IndexFunc(peers, func(p peer) bool { return p.waiter != nil && p.waiter.Origin.Restored() }); i >= 0 {
		return fmt.Sprintf("no other member runs, and this node waits for %s (%s)", peers[i].url, describeReason(founding.IsRestored, peers[i]))
	}
	return absence
}
