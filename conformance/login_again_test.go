package conformance

import (
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

const (
	saslLifetime = 10 * time.Second
	// renewalMargin is the least that a client leaves of that. A longer stall can end a session.
	renewalMargin = saslLifetime / 20
)

// A renewer is a copier with a listener of its own, behind a proxy that counts its connections.
type renewer struct {
	client  copier
	address string
	dialed  atomic.Int64
	run     copying
}

// listen starts the proxy, and returns the daemon's flags.
func (r *renewer) listen(b *sandbox) []string {
	b.t.Helper()
	ports := freePorts(b, 2)
	inner := "127.0.0.1:" + ports[0]
	r.address = "127.0.0.1:" + ports[1]
	ln := must(b.t, func() (net.Listener, error) { return net.Listen("tcp", r.address) })
	b.t.Cleanup(func() { ln.Close() })
	pass := func(to, from net.Conn) {
		io.Copy(to, from)
		to.Close()
	}
	go func() {
		for client, err := ln.Accept(); err == nil; client, err = ln.Accept() {
			r.dialed.Add(1)
			server, err := net.Dial("tcp", inner)
			if err != nil {
				client.Close()
				continue
			}
			go pass(client, server)
			go pass(server, client)
		}
	}()
	return []string{"--listener", r.client.name + "=SASL_SSL://" + inner, "--listener-advertise", r.client.name + "=" + r.address}
}

type loginCounts struct{ connections, ok, failed int }

func (r *renewer) count(g *guarded) loginCounts {
	g.t.Helper()
	series := `muster_logins_total\{listener="` + strings.ToUpper(r.client.name) + `",result="`
	return loginCounts{int(r.dialed.Load()), g.counted(series + "ok"), g.counted(series + "[^o]")}
}

// Clients outlast two lifetimes of their sessions under traffic, on the same connections.
func TestLoginAgain(t *testing.T) {
	soakOnly(t, "waits for SASL sessions to end")
	for range 3 {
		faults, stall := renewSessions(t)
		if len(faults) == 0 {
			return
		}
		t.Logf("with a longest stall of %s:\n%s", stall, strings.Join(faults, "\n"))
		if stall < renewalMargin {
			break
		}
	}
	t.Fail()
}

func renewSessions(t *testing.T) (faults []string, stall time.Duration) {
	const pace, settled = 25 * time.Millisecond, 200
	const count = settled + int(saslLifetime*22/10/pace)
	b := newSandbox(t)
	flags := []string{"--connections-max-reauth-ms", fmt.Sprint(saslLifetime.Milliseconds())}
	var renewers []*renewer
	for _, c := range slices.DeleteFunc(slices.Clone(copiers), func(c copier) bool { return !c.renews }) {
		r := &renewer{client: c}
		renewers, flags = append(renewers, r), append(flags, r.listen(b)...)
	}
	g := startGuarded(newCluster(b), flags...)
	defer g.terminate()
	user := g.createCopyingUser()
	g.createTopic("source")
	g.supply(0, 1)
	for i, r := range renewers {
		user.Address, user.Mechanism = r.address, saslMechanisms[i%len(saslMechanisms)]
		r.run = g.startCopier(r.client, g.newJob(r.client.name, user, count))
	}
	for _, r := range renewers {
		until(t, javaPatience, r.run.Name+" copies", func() bool { return !r.run.Running() || g.logEnd(r.run.To) > 0 })
	}
	tick := time.Tick(pace)
	traffic := func(first, end int) (counts []loginCounts) {
		for n := first; n < end; n++ {
			began := time.Now()
			<-tick
			g.supply(n, n+1)
			stall = max(stall, time.Since(began))
		}
		for _, r := range renewers {
			counts = append(counts, r.count(g))
		}
		return counts
	}
	before := traffic(1, settled) // clients open some connections only at their first heartbeat or commit
	after := traffic(settled, count-1)
	g.supply(count-1, count)
	for i, r := range renewers {
		report := fmt.Sprintf("%s: from %+v to %+v", r.run.Name, before[i], after[i])
		t.Log(report)
		// At least the producer and the consumer have renewed twice.
		if after[i].connections > before[i].connections || after[i].failed > 0 || after[i].ok < before[i].ok+4 {
			faults = append(faults, report)
			r.run.Kill()
			continue
		}
		g.checkCopy(r.run)
	}
	return faults, stall
}
