package etcd

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/freeport"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/relay"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// A balancer returns one address for several.
type balancer func(t *testing.T, endpoints []string) string

// inTurns never notices that a member is lost.
func inTurns(t *testing.T, endpoints []string) string {
	return relay.Start(t, relay.Options{To: endpoints[0], Others: endpoints[1:]}).Endpoint
}

// haproxy has the settings of docs/deploy-etcd.md.
func haproxy(t *testing.T, endpoints []string) string {
	if _, err := exec.LookPath("haproxy"); err != nil && os.Getenv("CI") == "true" {
		t.Fatal(err)
	} else if err != nil {
		t.Skip(err)
	}
	address := freeport.Must()
	config := "listen etcd\n bind " + address + "\n mode tcp\n balance roundrobin\n option redispatch 1\n" +
		" option httpchk GET /health\n timeout connect 1s\n timeout client 1m\n timeout server 1m\n"
	for i, e := range endpoints {
		config += fmt.Sprintf(" server etcd-%d %s check\n", i, strings.TrimPrefix(e, "http://"))
	}
	file := filepath.Join(t.TempDir(), "haproxy.cfg")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "haproxy", "-db", "-f", file)
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() }) // the test's end kills it
	wait.Until(t, "haproxy listens", func() bool {
		c, err := net.Dial("tcp", address)
		return err == nil && c.Close() == nil
	})
	return "http://" + address
}

var losses = map[string]func(*cluster, *process){
	"cut off": func(c *cluster, m *process) { c.cutOff(m) },
	"frozen":  func(_ *cluster, m *process) { m.signal(syscall.SIGSTOP) },
	"killed":  func(_ *cluster, m *process) { m.signal(syscall.SIGKILL) },
}

func TestSessionsBehindOneAddressOutlastAFollower(t *testing.T) {
	t.Parallel()
	for _, loss := range []string{"cut off", "frozen"} {
		t.Run(loss, func(t *testing.T) {
			t.Parallel()
			loseMemberBehind(t, inTurns, (*cluster).follower, losses[loss], "", 12*time.Second)
		})
	}
}

func TestSessionsBehindHAProxyOutlastAnyMember(t *testing.T) {
	soak.Only(t, "it needs haproxy, and an idle machine for sessions of 6 s")
	for name, victim := range map[string]func(*cluster) *process{"follower": (*cluster).follower, "leader": (*cluster).leader} {
		for loss, lose := range losses {
			for _, user := range []string{"", "alice"} {
				t.Run(strings.TrimSpace(name+" "+loss+" "+user), func(t *testing.T) {
					ttl := registry.DefaultTTL
					if name == "leader" || race.Enabled {
						ttl *= 2 // an election may need a second round
					}
					loseMemberBehind(t, haproxy, victim, lose, user, ttl)
				})
			}
		}
	}
}

func (c *cluster) follower() *process { return c.other(c.leader()) }

// loseMemberBehind loses one of three members, whose own addresses no client reaches.
func loseMemberBehind(t *testing.T, balance balancer, choose func(*cluster) *process, lose func(*cluster, *process), user string, ttl time.Duration) {
	options := clusterOptions(t, 3)
	var endpoints []string
	for i := range options {
		options[i].External, options[i].AdvertiseClient = true, deadAddress()
		endpoints = append(endpoints, options[i].ListenClient)
	}
	c := startProcesses(t, options)
	victim := choose(c)
	if user != "" {
		enableAuth(t, victim.o.ListenClient)
	}
	var log locked.Buffer
	o := etcdclient.Options{Endpoints: []string{balance(t, endpoints)}, User: user, Password: user, Logger: slog.New(slog.NewTextHandler(&log, nil))}
	var stores []*etcdclient.Store
	var sessions []*registry.Session
	for range 2 * len(endpoints) {
		st, err := OpenAsTool(t.Context(), o)
		if err != nil {
			t.Fatal(err)
		}
		defer st.Close()
		s, err := registry.OpenSession(within(t, longEnough), st, registry.SessionOptions{TTL: ttl})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close(within(t, 0)) // nothing needs to be revoked
		stores, sessions = append(stores, st), append(sessions, s)
	}

	lose(c, victim)
	var opening sync.WaitGroup
	defer opening.Wait()
	for range endpoints { // one of them meets the lost member
		opening.Go(func() {
			o := o
			if ttl > registry.DefaultTTL { // the machine may be busy
				o.DialTimeout = 2 * ttl
			}
			if st, err := OpenAsTool(t.Context(), o); err != nil {
				t.Errorf("a new Store: %v", err)
			} else {
				st.Close()
			}
		})
	}
	var renewing sync.WaitGroup
	for i, s := range sessions {
		renewing.Go(func() {
			for began := time.Now(); time.Since(began) <= s.Renewed() && s.Alive(); {
				time.Sleep(10 * time.Millisecond)
			}
			if !s.Alive() {
				t.Errorf("session %d: %v", i, s.Err())
			}
		})
	}
	if renewing.Wait(); t.Failed() {
		t.Fatal(log.String())
	}
	for _, st := range stores {
		putAgain(t, st, "/kc/after", "")
	}
	if log.Contains("recover") {
		t.Errorf("the advice does harm: %s", log.String())
	}
}

func TestALearnerBehindAnAddressIsLeftOrNamed(t *testing.T) {
	t.Parallel()
	options := clusterOptions(t, 2)
	options[0].InitialCluster = options[0].Name + "=" + options[0].ListenPeer
	options[1].InitialClusterState, options[1].External = "existing", true
	voter, learner := startMembers(t, options[:1])[0].o.ListenClient, options[1].ListenClient
	admin := openAs(t, voter, "")
	wait.Until(t, "etcd takes a learner", func() bool {
		_, err := admin.Client().MemberAddAsLearner(within(t, longEnough), []string{options[1].ListenPeer})
		return err == nil
	})
	startMembers(t, options[1:])

	wait.For(t, func() string {
		_, err := OpenAsTool(t.Context(), etcdclient.Options{Endpoints: []string{learner}, DialTimeout: 2 * time.Second})
		if errors.Is(err, registry.ErrSlow) || !strings.Contains(fmt.Sprint(err), "it is a learner") {
			return fmt.Sprint("the learner is not named: ", err)
		}
		return ""
	})

	// The relay begins with the learner, and leads there again when the connection breaks.
	way := relay.Start(t, relay.Options{To: learner, Others: []string{voter}})
	st := openAs(t, way.Endpoint, "")
	put(t, st, "/before", "")
	way.Cut()
	if _, err := st.Range(within(t, longEnough), registry.RangeRequest{Key: "/before"}); err != nil {
		t.Errorf("after a new connection: %v", err)
	}
}

// A member that rewrites its database still answers questions, as long as nobody writes.
func TestSessionLeavesAFollowerThatIsBeingDefragmented(t *testing.T) {
	t.Parallel()
	options := clusterOptions(t, 3)
	for i := range options {
		options[i].External, options[i].electionMS = true, 5000 // so that a standstill causes no election
	}
	members := startMembers(t, options)
	follower := members[0]
	if follower.Server.Leader() == follower.Server.MemberID() {
		follower = members[1]
	}
	s, err := registry.OpenSession(within(t, longEnough), openAs(t, follower.o.ListenClient, ""), registry.SessionOptions{TTL: 12 * time.Second})
	if err != nil {
		t.Fatal(err)
	}
	defer endSession(t, s)

	// An open read keeps the defragmentation from ending. It blocks new reads as soon as it waits for that one.
	database := follower.Server.Backend()
	database.ForceCommit()
	var defragmenting sync.WaitGroup
	defer defragmenting.Wait()
	read := database.ReadTx()
	read.RLock()
	defer read.RUnlock()
	defragmenting.Go(func() { _ = follower.Server.Defragment() }) // only its locks matter
	awaitRenewal(t, s)
	awaitRenewal(t, s) // the first may have preceded the locks
}
