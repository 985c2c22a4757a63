package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strconv"
	"strings"
	"time"
)

const (
	agentMembers = 100
	idleAgents   = 200
	// upkeepPeriod is a multiple of all that an idle agent does from time to time.
	upkeepPeriod = 80 * time.Second
)

// weighAgent compares an agent that watches consumers with a daemon that nobody uses.
func (b *bench) weighAgent(ctx context.Context) error {
	program, err1 := b.buildCrowd(ctx, "")
	p, err2 := freePorts()
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	idle, err := b.startDaemon(ctx, filepath.Join(b.dir, "idle-daemon"), p)
	if err != nil {
		return err
	}
	defer idle.Kill()
	s := &site{b: b}
	return s.run(ctx, "one", func() error {
		a, err := s.launchAgent("agent")
		if err != nil {
			return err
		}
		defer a.Kill()
		// Each consumer has its own connection to the agent, as a process has.
		crowd, err := b.start(spec{name: "crowd", env: []string{"MUSTER_LOCAL_SOCKET=" + a.socket},
			args: []string{program, "-etcd", s.daemons[0].etcd, "-kind", "consumer", "-groups", strconv.Itoa(agentMembers)}})
		if err != nil {
			return err
		}
		defer crowd.Kill()
		err = until(ctx, time.Second, crowdLimit, "the agent watches all members", func() (bool, error) {
			text, err := b.capture(ctx, startLimit, "agents", s.daemons[0].client("cluster", "agents", "-o", "json")...)
			return strings.Contains(text, fmt.Sprintf(`"members": %d,`, agentMembers)), err
		})
		if err != nil {
			return err
		}
		err1 := sleep(ctx, b.idle)
		ofAgent, err2 := a.memory("RssAnon")
		ofDaemon, err3 := idle.memory("RssAnon")
		b.figure("agents", fmt.Sprintf("idle agent with %d members, RssAnon", agentMembers), "MiB").add(ofAgent)
		b.figure("agents", "idle daemon, RssAnon", "MiB").add(ofDaemon)
		b.figure("agents", "the agent's over the daemon's", "times").target(1).add(ofAgent / ofDaemon)
		return errors.Join(err1, err2, err3)
	})
}

// countUpkeep counts the requests that one daemon gets alone, from idle agents, and from idle workers.
func (b *bench) countUpkeep(ctx context.Context) error {
	program, err := b.buildCrowd(ctx, "")
	if err != nil {
		return err
	}
	s := &site{b: b}
	return s.run(ctx, "one", func() error {
		alone, err := s.rateOfRequests(ctx)
		if err != nil {
			return err
		}
		agents, err := s.rateWithAgents(ctx)
		if err != nil {
			return err
		}
		f, err := b.startFleet(program, s.daemons[0].etcd, idleAgents, 1)
		if err != nil {
			return err
		}
		defer f.Kill()
		if err := f.await(ctx); err != nil {
			return err
		}
		workers, err := s.rateOfRequests(ctx)
		b.figure("agents", fmt.Sprintf("requests for %d idle agents", idleAgents), "1/s").add(agents - alone)
		b.figure("agents", fmt.Sprintf("requests for %d idle workers", idleAgents), "1/s").add(workers - alone)
		b.figure("agents", "the agents' over the workers'", "times").target(0.5).add((agents - alone) / (workers - alone))
		return err
	})
}

func (s *site) rateWithAgents(ctx context.Context) (float64, error) {
	for i := range idleAgents {
		a, err := s.launchAgent(strconv.Itoa(i))
		if err != nil {
			return 0, err
		}
		defer a.Kill()
		if err := a.awaitReady(ctx); err != nil {
			return 0, err
		}
	}
	return s.rateOfRequests(ctx)
}

// rateOfRequests returns how many messages a second the daemon gets at its etcd and at its Kafka port, once all is calm.
func (s *site) rateOfRequests(ctx context.Context) (float64, error) {
	err1 := sleep(ctx, aftermath)
	before, err2 := s.countRequests(ctx)
	err3 := sleep(ctx, upkeepPeriod)
	after, err4 := s.countRequests(ctx)
	return (after - before) / upkeepPeriod.Seconds(), errors.Join(err1, err2, err3, err4)
}

func (s *site) countRequests(ctx context.Context) (sum float64, _ error) {
	m, err1 := s.readMetrics(ctx)
	text, err2 := s.getPage(ctx, s.daemons[0].etcd+"/metrics")
	for _, n := range m.kafka {
		sum += float64(n)
	}
	for line := range strings.Lines(text) {
		if strings.HasPrefix(line, "grpc_server_msg_received_total{") {
			n, _ := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndexByte(line, ' '):]), 64) // 0 spoils the figure visibly
			sum += n
		}
	}
	return sum, errors.Join(err1, err2)
}
