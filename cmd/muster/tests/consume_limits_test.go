//go:build integration

package tests

import (
	"context"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/cmd/muster/internal/reading"
	"github.com/muster-io/muster/cmd/muster/internal/records"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// numberedTopic creates a topic with n records, whose keys and values are their numbers.
func numberedTopic(t *testing.T, topic string, partitions int32, n int) registry.Store {
	t.Helper()
	st := live.store
	if _, err := registry.CreateTopic(t.Context(), st, "", registry.TopicSpec{Name: topic, Partitions: partitions, ReplicationFactor: 1}, []int32{1}); err != nil {
		t.Fatal(err)
	}
	awaitTopic(t, st, "", topic, int(partitions))
	var lines strings.Builder
	for i := range n {
		fmt.Fprintf(&lines, "%d:%d\n", i, i)
	}
	if status, _, stderr := ask(t, lines.String(), "produce", "--topic", topic, "-K", ":"); status != 0 {
		t.Fatal(stderr)
	}
	return st
}

func TestConsumeCommitsWhatItPrinted(t *testing.T) {
	numberedTopic(t, "counted", 4, 1000)
	var all []string
	for _, step := range []struct {
		flags string
		want  int
	}{{"-c 5", 5}, {"--max-messages 400 -e", 400}, {"-e", 595}, {"-e -c 1", 0}} {
		status, out, stderr := ask(t, "", strings.Fields("consume -t counted -G counted --id a --streams 4 --from-beginning --set session.timeout.ms=60000 "+step.flags)...)
		lines := strings.Fields(out)
		if status != 0 || len(lines) != step.want {
			t.Fatalf("%s: status %d, %d records, want %d: %s", step.flags, status, len(lines), step.want, stderr)
		}
		all = append(all, lines...)
	}
	slices.Sort(all)
	if n := len(slices.Compact(all)); n != 1000 {
		t.Errorf("%d different records, want 1000", n)
	}
}

func TestConsumeEndsBesideABlockedStdout(t *testing.T) {
	soak.Only(t, "waits 30 s for the consumer to give up its partitions")
	numberedTopic(t, "unread", 1, 3)
	const line = "consume unread -g unread --from-beginning"
	r, w := io.Pipe()
	defer r.Close()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var stderr locked.Buffer
	status := make(chan int, 1)
	go func() {
		defer w.Close()
		status <- app.Run(ctx, strings.Fields("muster "+line+" --etcd-endpoints "+live.daemon.EtcdEndpoints()[0]), nil, w, &stderr)
	}()
	// The write of the first record waits until its second byte is read too.
	if _, err := r.Read(make([]byte, 1)); err != nil {
		t.Fatal(err, &stderr)
	}
	stop()
	wait.Within(t, 90*time.Second, func() string { return unless(len(status) > 0, stderr.String()) })
	if got := <-status; got != 1 || !stderr.Contains("stdout is blocked") {
		t.Errorf("status %d: %s", got, &stderr)
	}
	if _, out, says := ask(t, "", strings.Fields(line+" -e")...); out != "0\n1\n2\n" {
		t.Errorf("the next member printed %q: %s", out, says)
	}
}

func TestConsumeWithoutGroup(t *testing.T) {
	st := numberedTopic(t, "peeked", 1, 3)
	t.Setenv("MUSTER_OUTPUT", "json")
	for args, want := range map[string]string{"peeked -c 2": "0\n1\n", "--include peek.d -e -f %o,": "0,1,2,", "peeked -e --set auto.offset.reset=LATEST": ""} {
		if status, out, stderr := ask(t, "", strings.Fields("consume "+args)...); status != 0 || out != want {
			t.Errorf("%s: status %d, printed %q, want %q: %s", args, status, out, want, stderr)
		}
	}
	if _, out, _ := ask(t, "", "consume", "peeked", "-c", "1", "-o", "json"); parse[records.JSONPair](t, out).Value != "0" {
		t.Errorf("printed %q", out)
	}
	if status, _, stderr := ask(t, "", "consume", "peekde", "-e"); status != 1 || !strings.Contains(stderr, "no such topic: peekde") {
		t.Errorf("status %d: %s", status, stderr)
	}
	if kvs, _, err := registry.List(t.Context(), st, registry.Root("").Group(reading.PrivateGroup).Prefix(), 0); err != nil || len(kvs) > 0 {
		t.Errorf("%d keys are left: %v", len(kvs), err)
	}
}

func TestConsumeIntoClosedPipe(t *testing.T) {
	numberedTopic(t, "piped", 1, 3)
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer w.Close()
	r.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for _, reset := range []string{"earliest", "latest"} {
		if reset == "latest" && runtime.GOOS != "linux" {
			continue // only a write finds the pipe closed
		}
		var stderr locked.Buffer
		args := []string{"muster", "consume", "piped", "--set", "auto.offset.reset=" + reset, "--log-level", "error", "--etcd-endpoints", live.daemon.EtcdEndpoints()[0]}
		if status := app.Run(ctx, args, nil, w, &stderr); status != 0 || stderr.String() != "" || ctx.Err() != nil {
			t.Errorf("%s: status %d, %v: %s", reset, status, ctx.Err(), &stderr)
		}
	}
}
