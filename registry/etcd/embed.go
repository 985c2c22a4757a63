package etcd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/raft/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"google.golang.org/grpc"

	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry/etcd/internal/joinqueue"
	"github.com/muster-io/muster/registry/etcdclient"
)

// Server is an etcd server inside this process.
type Server struct {
	etcd *embed.Etcd
	raft raft.Node
	log  *slogCore
	// Endpoint is the URL that clients on this machine use.
	Endpoint string
	listens  string // the host and port of the client listener

	started chan struct{} // closed when etcd and ctx are set; clients may come before
	ctx     context.Context
	cancel  context.CancelFunc
	work    sync.WaitGroup

	lags, behind atomic.Bool // see WatchBacklog
	timesLagged  atomic.Int64
	expiry       expiryHook
	reads        quorumReads
	connections  connections
	files        *tlsFiles // nil without TLS
	callers      callers
	joins        joins

	mu   sync.Mutex
	apis []*grpc.Server // what clients speak to, one a listener
}

// StartServer starts etcd and returns when it serves, or when ctx ends. Where it is
// one of several members, that is when most of them have started: until then it waits
// and says so in the log.
func StartServer(ctx context.Context, o ServerOptions) (*Server, error) {
	cfg, err := serverConfig(o)
	if err != nil {
		return nil, err
	}
	if err := checkMemberDir(o); err != nil {
		return nil, err
	}
	if err := checkAdmitted(o); err != nil {
		return nil, err
	}
	gap, err := checkFiles(o)
	if err != nil {
		return nil, err
	}
	core := newLogCore(o.Logger)
	core.starting.Store(true) // what goes wrong now is returned, and to be said once
	room := room{dir: o.Dir, reserve: o.Reserve}
	room.prepare()
	var raftLog raftLog
	s := &Server{log: core, Endpoint: ownEndpoint(cfg), listens: cfg.ListenClientUrls[0].Host, connections: connections{Core: zapcore.NewNopCore()}}
	s.expiry.Core = zapcore.NewNopCore()
	s.started, s.reads.wanted = make(chan struct{}), make(chan struct{}, 1)
	cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(zap.New(zapcore.NewTee(core, room.hook(), raftLog.hook(), &s.expiry, &s.connections, newHandshakeLog(core.log)), zap.WithFatalHook(core), zap.WithPanicHook(knownPanics{core.log, o.Dir, gap})))
	// With fixed windows gRPC does not measure the connection, which costs a ping for each request.
	cfg.GRPCAdditionalServerOptions = []grpc.ServerOption{grpc.StaticStreamWindowSize(1 << 20), grpc.StaticConnWindowSize(4 << 20)}
	if s.files, err = o.copyTLS(cfg); err != nil {
		return nil, err
	}
	if !cfg.ClientTLSInfo.Empty() {
		s.callers = callers{files: s.files, rights: o.Rights}
		cfg.GRPCAdditionalServerOptions = append(cfg.GRPCAdditionalServerOptions,
			grpc.ChainUnaryInterceptor(s.callers.interceptCall), grpc.ChainStreamInterceptor(s.callers.interceptStream))
	}
	cfg.GRPCAdditionalServerOptions = append(cfg.GRPCAdditionalServerOptions, grpc.ChainStreamInterceptor(s.confirmRenewals), grpc.ChainUnaryInterceptor(s.answerHello))
	var pages *pages
	if o.limitsClients() {
		pages = s.callers.takeOverPages(cfg)
	}
	s.joins = joins{began: time.Now(), queue: joinqueue.New[chan struct{}]()}
	cfg.ServiceRegister = func(api *grpc.Server) {
		s.registerQueue(api)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.apis = append(s.apis, api)
	}
	var e *embed.Etcd
	pause.WhileHeld(ctx, func() bool { // a killed daemon may still be exiting
		e, err = startEtcd(cfg)
		return errors.Is(err, syscall.EADDRINUSE)
	})
	if err != nil {
		return nil, explainStart(o, err)
	}
	s.etcd = e
	if s.raft, err = raftNode(e.Server); err != nil {
		e.Server.Stop() // closing waits for it to be ready, or stopped
		e.Close()
		return nil, err
	}
	if o.compaction == (compaction{}) {
		o.compaction = usualCompaction()
	}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.expiry.server.Store(s)
	close(s.started)
	s.work.Go(s.serveReads)
	s.work.Go(func() { room.keep(s) }) // at once: a member that catches up writes much
	s.work.Go(func() { raftLog.trim(s, o.memoryLimit) })
	s.work.Go(s.renewCopies)
	if o.limitsClients() {
		pages.fill(e)
		s.work.Go(func() { s.moveHorizon(cmp.Or(o.recentHistory, recentHistory)) })
	}
	var differs string
	if err = s.awaitReplay(ctx); err == nil {
		differs, err = checkMembers(o, e, ownPeerURL(cfg))
	}
	if err == nil {
		core.starting.Store(false)
		if differs != "" {
			core.log.Warn("--etcd-initial-cluster differs from the stored members in other entries than this node's, which are ignored; see muster cluster members",
				"initial_cluster", o.InitialCluster, "members", differs)
		}
		err = s.awaitReady(ctx, o, gap)
	}
	if err == nil {
		s.announceAddress(ctx, o, cfg)
		err = saveMember(o, e.Server.MemberID().String())
	}
	if err != nil {
		e.Server.Stop() // closing waits for it to be ready, or stopped
		s.Close()
		return nil, err
	}
	if err := o.noteRevision(e.Server.KV().Rev()); err != nil { // a start must work on a full disk
		core.log.Warn("a recovery from a backup on this node may lower fencing tokens, until a start has succeeded in this write", "error", err)
	}
	s.work.Go(func() { s.compact(o.compaction) })
	if cfg.ElectionMs == aloneElectionMS {
		s.work.Go(s.watchGrowth)
	}
	return s, nil
}

// checkAdmitted keeps a caller that has left out Admit from founding a cluster without asking the other members.
func checkAdmitted(o ServerOptions) error {
	if o.admitted || o.InitialClusterState == embed.ClusterStateFlagExisting || !strings.Contains(o.InitialCluster, ",") {
		return nil
	}
	had, err := hasData(o.Dir)
	if err == nil && !had {
		return fmt.Errorf("%s is empty, and its cluster has other members: start it with the options that Admit returns", o.Dir)
	}
	return err
}

// notJoined is the failure of an empty member to learn its cluster from the others. It has left no files.
type notJoined struct{ error }

func (e notJoined) Unwrap() error { return e.error }

// startEtcd turns what ends a process into an error: a write-ahead log that cannot be
// read, data of a newer version. What etcd had opened by then stays open; the process
// is about to end.
func startEtcd(cfg *embed.Config) (e *embed.Etcd, err error) {
	defer func() {
		if r := recover(); r != nil {
			e, err = nil, fmt.Errorf("%v", r)
		}
	}()
	hadDatabase, errBefore := exists(datadir.ToBackendFileName(cfg.Dir))
	e, err = embed.StartEtcd(cfg)
	if err == nil || hadDatabase || !strings.Contains(cfg.InitialCluster, ",") {
		return e, err
	}
	// etcd's errors have no types. But it asks the others after it has created the database, and before it creates the log.
	hasDatabase, errAfter := exists(datadir.ToBackendFileName(cfg.Dir))
	hasLog, errLog := hasData(cfg.Dir)
	if errors.Join(errBefore, errAfter, errLog) != nil || !hasDatabase || hasLog {
		return nil, err
	}
	if errDrop := dropUnused(cfg.Dir); errDrop != nil {
		return nil, errors.Join(err, errDrop)
	}
	return nil, notJoined{err}
}

// awaitReplay waits until etcd has applied what its log has as committed. Before that, it may know only some of the members.
func (s *Server) awaitReplay(ctx context.Context) error {
	server := s.etcd.Server
	storage, _, err := raftInternals(server)
	if err != nil {
		return err
	}
	for committed := s.raft.Status().GetCommit(); ; {
		first, _ := storage.FirstIndex() // it never fails
		// etcd does not count the snapshot with which it starts as applied.
		if max(server.AppliedIndex(), first-1) >= committed {
			return nil
		}
		select {
		case <-server.StopNotify():
			return nil // awaitReady explains that
		case <-ctx.Done():
			return fmt.Errorf("start embedded etcd: read its log: %w", ctx.Err())
		case <-time.After(replayPoll):
		}
	}
}

// replayPoll is the pause between two looks at etcd's progress, of which it gives no notice.
const replayPoll = 2 * time.Millisecond

// waitSaid is how often a wait for the other members is said.
const waitSaid = 5 * time.Second

func (s *Server) awaitReady(ctx context.Context, o ServerOptions, gap *logGap) error {
	said := time.NewTicker(waitSaid)
	defer said.Stop()
	began := time.Now()
	advice := "if the cluster has removed this member, move " + o.Dir + " away and start again"
	for {
		select {
		case <-s.etcd.Server.ReadyNotify():
			// A follower applies entries before it appends them. The answer to a later read comes after that append.
			if gap == nil || s.etcd.Server.LinearizableReadNotify(ctx) == nil {
				return s.checkGap(gap)
			}
		case err := <-s.etcd.Err():
			return fmt.Errorf("start embedded etcd: %w; %s", err, advice)
		case <-s.etcd.Server.StopNotify():
			return errors.New("start embedded etcd: it stopped while starting; " + advice)
		case <-ctx.Done():
			if o.InitialCluster != "" {
				return fmt.Errorf("embedded etcd %s has timed out waiting for most of %s: %w", o.Name, o.InitialCluster, ctx.Err())
			}
			return fmt.Errorf("start embedded etcd: %w", ctx.Err())
		case <-said.C:
			if s.IsLeader() {
				if err := s.checkGap(gap); err != nil {
					return err
				}
			}
			if s.Alone() || s.etcd.Server.Leader() != 0 {
				s.log.log.Warn("etcd is slow to start; if that lasts, check this node's processors and disk", "for", time.Since(began).Round(time.Second))
				continue
			}
			if refusal := s.askForRefusals(ctx); refusal != "" {
				s.log.log.Warn("etcd cannot reach its cluster", "reason", refusal)
				continue
			}
			if ctx.Err() != nil {
				continue
			}
			s.log.log.Warn("waiting for most members of the etcd cluster: start them, and see that they reach each other; if their data is lost, stop this node and run muster recover",
				"name", o.Name, "initial_cluster", o.InitialCluster, "for", time.Since(began).Round(time.Second))
		}
	}
}

// Reach returns o with this server as its endpoint. The client dials the listener itself, because the
// name in Endpoint may still lead to an earlier address of this node.
func (s *Server) Reach(o etcdclient.Options) etcdclient.Options {
	o.Endpoints, o.Addresses = []string{s.Endpoint}, map[string]string{s.Endpoint: s.listens}
	return o
}

// Err receives an error if the server fails.
func (s *Server) Err() <-chan error { return s.etcd.Err() }

// Stopped is closed when the server begins to stop. It does so by itself if its cluster has removed it.
func (s *Server) Stopped() <-chan struct{} { return s.etcd.Server.StoppingNotify() }

// knownPanics ends the process with advice where etcd answers an operator's slip with a panic, on a
// goroutine of its own.
type knownPanics struct {
	log *slog.Logger
	dir string
	gap *logGap
}

func (k knownPanics) OnWrite(e *zapcore.CheckedEntry, _ []zapcore.Field) {
	switch {
	case strings.HasPrefix(e.Message, commitBeyondLog) && k.gap != nil:
		k.log.Error(k.gap.damage.Error())
	case strings.HasPrefix(e.Message, commitBeyondLog):
		k.log.Error("this etcd data is not what the cluster knows of this member: it is cut short, an old copy, or that of another node or cluster; "+
			"check that the node has its own folder and disk, or else move the directory away and start again", "dir", k.dir)
	case strings.HasPrefix(e.Message, notAMember):
		k.log.Error("the cluster has removed this member of etcd; to join again, move the directory away", "dir", k.dir)
	default:
		logqueue.Of(k.log).Flush()
		panic(e.Message)
	}
	logqueue.Of(k.log).Flush()
	os.Exit(1)
}

// closeGrace is how long calls under way have when the server is closed. etcd itself
// sometimes waits for 5.5 s, for watches that do not end by themselves; meanwhile
// nobody can connect, and the sessions run out.
const closeGrace = 200 * time.Millisecond

// handOverLimit is etcd's election timeout, after which a leader gives up a transfer.
const handOverLimit = electionMS * time.Millisecond

// HandOver makes another member the leader, if this one is. Close does that too, but a
// caller that is about to stop can do it while it still serves its own clients.
func (s *Server) HandOver(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, handOverLimit)
	defer cancel()
	go func() { // etcd takes no context, and waits for 7 s or until it stops
		defer cancel()
		_ = s.etcd.Server.TryTransferLeadershipOnShutdown() // Close tries again
	}()
	<-ctx.Done()
}

// Close stops the server, and waits until its data and its ports are closed.
//
// It does not wait for the connections of other members, to which etcd then gives one more
// second. They usually use it up: etcd sets a new deadline for each read, which undoes the one
// by which net/http ends a connection's pending read.
func (s *Server) Close() {
	s.cancel()
	s.work.Wait()
	s.log.mute()
	go s.etcd.Close()
	stopped := s.etcd.Server.StopNotify()
	select {
	case <-stopped:
	case <-time.After(closeGrace):
	}
	s.cut()
	<-stopped
	for _, ln := range s.etcd.Clients {
		closePort(ln)
	}
	for _, ln := range s.etcd.Peers {
		closePort(ln)
	}
	awaitLogUnlocked(s.etcd.Server.Cfg.WALDir())
}

// closePort closes a listener, and waits until its port is free.
func closePort(ln net.Listener) {
	_ = ln.Close() // etcd may have been first
	forksafe.AwaitClosed(ln.Addr())
}

// awaitLogUnlocked waits until a closed write-ahead log can be opened again. etcd closes its files
// without unlocking them.
func awaitLogUnlocked(dir string) {
	names, _ := fileutil.ReadDir(dir, fileutil.WithExt(".wal")) // whoever opens the log reports a failure
	for _, name := range names {
		forksafe.Await(func() (held bool) {
			forksafe.WithoutForks(func() {
				f, err := fileutil.TryLockFile(filepath.Join(dir, name), os.O_WRONLY, 0)
				if err == nil {
					_ = f.Close() // nothing was written
				}
				held = errors.Is(err, fileutil.ErrLocked)
			})
			return held
		})
	}
}

// cut ends all calls and streams of clients.
func (s *Server) cut() {
	s.mu.Lock()
	apis := s.apis
	s.mu.Unlock()
	for _, api := range apis {
		api.Stop()
	}
}

func explainStart(o ServerOptions, err error) error {
	if errors.Is(err, syscall.EADDRINUSE) {
		where, flags := o.ListenClient+" or "+o.ListenPeer, "--etcd-listen-client or --etcd-listen-peer"
		failed, _ := errors.AsType[*net.OpError](err)
		for flag, listen := range map[string]string{"--etcd-listen-client": o.ListenClient, "--etcd-listen-peer": o.ListenPeer} {
			if u, err := url.Parse(listen); err == nil && failed != nil && fmt.Sprint(failed.Addr) == u.Host {
				where, flags = listen, flag
			}
		}
		return fmt.Errorf("embedded etcd: %s is in use: stop what listens there, or choose another %s, or use that etcd with --etcd-external",
			where, flags)
	}
	if strings.Contains(err.Error(), syscall.ENOSPC.Error()) { // a panic has left only its text
		return fmt.Errorf("start embedded etcd in %s: %w: free at least 32 MiB on that disk", o.Dir, err)
	}
	return fmt.Errorf("start embedded etcd in %s: %w", o.Dir, err)
}

// slogCore sends what etcd logs to the daemon's log.
type slogCore struct {
	log      *slog.Logger
	with     []zapcore.Field
	muted    *atomic.Bool
	starting *atomic.Bool
}

func newLogCore(log *slog.Logger) *slogCore {
	if log == nil {
		log = slog.New(slog.DiscardHandler)
	}
	return &slogCore{log: log.With("part", "etcd"), muted: new(atomic.Bool), starting: new(atomic.Bool)}
}

// mute ends the output: a server that is being closed calls each of its own
// listeners an error.
func (c *slogCore) mute() { c.muted.Store(true) }

// Enabled: what ends the process is said also when muted, but not while starting,
// when it comes back from StartServer.
func (c *slogCore) Enabled(l zapcore.Level) bool {
	if c.starting.Load() {
		return false
	}
	return l > zapcore.ErrorLevel || l == zapcore.ErrorLevel && !c.muted.Load()
}

func (c *slogCore) With(fields []zapcore.Field) zapcore.Core {
	return &slogCore{log: c.log, muted: c.muted, starting: c.starting, with: append(c.with[:len(c.with):len(c.with)], fields...)}
}

func (c *slogCore) Check(e zapcore.Entry, ce *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(e.Level) {
		return ce.AddCore(e, c)
	}
	return ce
}

func (c *slogCore) Write(e zapcore.Entry, fields []zapcore.Field) error {
	enc := zapcore.NewMapObjectEncoder()
	for _, f := range append(c.with[:len(c.with):len(c.with)], fields...) {
		f.AddTo(enc)
	}
	attrs := make([]any, 0, 2*len(enc.Fields))
	for k, v := range enc.Fields {
		attrs = append(attrs, k, v)
	}
	level := slog.LevelError
	if harmless(e.Message, fmt.Sprint(enc.Fields["error"])) {
		level = slog.LevelDebug
	}
	c.log.Log(context.Background(), level, e.Message, attrs...)
	return nil
}

// harmless reports whether an error that etcd logs needs nobody's attention.
func harmless(message, cause string) bool {
	switch message {
	case storageVersionFailed: // a new database has no term until its first commit; etcd retries
		return strings.Contains(cause, missingTerm)
	case readFailed: // the client has given up
		return strings.Contains(cause, context.Canceled.Error()) || strings.Contains(cause, context.DeadlineExceeded.Error())
	}
	return false
}

func (c *slogCore) Sync() error { return nil }

// OnWrite is called after etcd has logged what ends the process.
func (c *slogCore) OnWrite(e *zapcore.CheckedEntry, fields []zapcore.Field) {
	if c.starting.Load() {
		enc := zapcore.NewMapObjectEncoder()
		for _, f := range fields {
			f.AddTo(enc)
		}
		panic(fmt.Sprint(e.Message, ": ", enc.Fields["error"]))
	}
	logqueue.Of(c.log).Flush()
	os.Exit(1)
}
