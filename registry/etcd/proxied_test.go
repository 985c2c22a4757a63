package etcd

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/etcdstart"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/proxytest"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// proxiedOptions returns the options of two members that reach each other through the environment's proxy.
func proxiedOptions(t *testing.T, log *locked.Buffer) (options []ServerOptions) {
	for _, o := range clusterOptions(t, 2) {
		o.InitialCluster = proxytest.Hide(o.InitialCluster)
		o.Logger = slog.New(slog.NewTextHandler(log, nil))
		options = append(options, o.ServerOptions)
	}
	return options
}

func TestMemberThatWaitsNamesTheProxy(t *testing.T) {
	for _, mode := range proxytest.Failures {
		t.Run(string(mode), func(t *testing.T) {
			if !proxytest.InChild(t) {
				return
			}
			proxy := proxytest.Start(t, "HTTP_PROXY", mode)
			var log, said locked.Buffer
			hooks := etcdstart.Hooks{WaitsToJoin: func(reason string) { fmt.Fprintln(&said, reason) }}
			ctx, cancel := context.WithCancel(etcdstart.With(t.Context(), hooks))
			defer cancel()
			o, failed := proxiedOptions(t, &log)[0], make(chan error, 1)
			go func() {
				_, err := StartServer(ctx, o)
				failed <- err
			}()
			if mode == proxytest.Refuses { // etcd stops
				proxy.Check(t, fmt.Sprint(<-failed))
				return
			}
			wait.Until(t, "the member says why it waits", func() bool { return said.String() != "" || log.Contains("waiting for most") })
			proxy.Set(proxytest.IsDown) // etcd's stop would wait for its requests
			cancel()
			for _, message := range []string{fmt.Sprint(<-failed), log.String(), said.String()} {
				proxy.Check(t, message)
			}
		})
	}
}

func TestMemberThatJoinsNamesTheProxy(t *testing.T) {
	if !proxytest.InChild(t) {
		return
	}
	proxy := proxytest.Start(t, "http_proxy", proxytest.Refuses)
	o := proxiedOptions(t, new(locked.Buffer))[0]
	o.InitialClusterState = "existing"
	_, err := StartServer(t.Context(), o)
	proxy.Check(t, fmt.Sprint(err))
}

func TestMembersWorkThroughAProxyAndNameItWhenItFails(t *testing.T) {
	if !proxytest.InChild(t) {
		return
	}
	proxy := proxytest.Start(t, "HTTP_PROXY", proxytest.Forwards)
	var servers [2]*Server
	var starting sync.WaitGroup
	for i, o := range proxiedOptions(t, new(locked.Buffer)) {
		starting.Go(func() {
			var err error
			if servers[i], err = StartServer(within(t, time.Minute), o); err != nil {
				t.Error(err)
				return
			}
			t.Cleanup(servers[i].Close)
		})
	}
	starting.Wait()
	if t.Failed() {
		return
	}
	var log locked.Buffer
	failures, now := retrylog.NewTracker(slog.New(slog.NewTextHandler(&log, nil))), time.Now()
	wait.Until(t, "the other member answers", func() bool { return strings.Contains(servers[0].describeProxy(t.Context()), " answers") })
	proxy.Set(proxytest.Refuses)
	servers[0].noteProxy(failures, now)
	servers[0].noteProxy(failures, now.Add(retrylog.Limit))
	proxy.Check(t, log.String())
}
