//go:build integration

package tests

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// cappedMiB is the memory limit of a daemon in a container of 512 MiB.
const cappedMiB = 256

// startCapped starts a daemon with that limit, and returns a function that waits until it is ready.
func startCapped(t *testing.T, args []string) (_ *exec.Cmd, awaitReady func()) {
	cmd := exec.CommandContext(t.Context(), os.Args[0], args...)
	cmd.Env = append(os.Environ(), asMuster+"=1", fmt.Sprintf("GOMEMLIMIT=%dMiB", cappedMiB))
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = cmd.Wait() })
	return cmd, func() {
		if line, err := bufio.NewReader(out).ReadString('\n'); !strings.HasPrefix(line, "ready") {
			t.Fatalf("the daemon prints %q: %v", line, err)
		}
	}
}

func anonymousMiB(t *testing.T, cmd *exec.Cmd) int {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", cmd.Process.Pid))
	_, rest, _ := strings.Cut(string(status), "RssAnon:")
	var kB int
	if _, err := fmt.Sscan(rest, &kB); err != nil {
		t.Fatalf("a daemon has ended: %v", err)
	}
	return kB >> 10
}

func TestLargeCommitsStayWithinTheMemoryLimit(t *testing.T) {
	soak.Only(t, "three daemons store 400 MB")
	if race.Enabled {
		t.Skip("the race detector has memory of its own")
	}
	var args [3][]string
	var brokers, clients, members []string
	for i := range args {
		peer := "http://" + daemontest.Address(t)
		brokers, clients, members = append(brokers, daemontest.Address(t)), append(clients, "http://"+daemontest.Address(t)), append(members, fmt.Sprintf("m%d=%s", i, peer))
		args[i] = []string{"server", "--broker-id", fmt.Sprint(i + 1), "--data-dir", t.TempDir(), "--listen", brokers[i],
			"--etcd-name", fmt.Sprint("m", i), "--etcd-listen-client", clients[i], "--etcd-listen-peer", peer}
	}
	var daemons [3]*exec.Cmd
	var ready [3]func()
	for i := range args {
		args[i] = append(args[i], "--etcd-initial-cluster", strings.Join(members, ","))
		daemons[i], ready[i] = startCapped(t, args[i])
	}
	for _, await := range ready {
		await()
	}
	if status, _, stderr := feed(t, "", "topics", "create", "t", "--partitions", "50", "--etcd-endpoints", clients[0]); status != 0 {
		t.Fatal(stderr)
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(brokers...), kgo.MaxVersions(kversion.V3_0_0())) // it names topics
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	var peak [3]int
	for n := range int64(2000) {
		commitLarge(t, client, n)
		if n == 1900 { // a start reads the log since its last snapshot
			_, _ = daemons[2].Process.Kill(), daemons[2].Wait()
			daemons[2], ready[2] = startCapped(t, args[2])
			ready[2]()
		}
		for i, cmd := range daemons {
			peak[i] = max(peak[i], anonymousMiB(t, cmd))
		}
	}
	for i, cmd := range daemons {
		if t.Logf("daemon %d: %d MiB at most, %d MiB at the end", i+1, peak[i], anonymousMiB(t, cmd)); peak[i] > cappedMiB {
			t.Errorf("daemon %d has exceeded its limit of %d MiB", i+1, cappedMiB)
		}
	}
}

// commitLarge commits 50 offsets with 4,000 bytes of metadata each.
func commitLarge(t *testing.T, client *kgo.Client, offset int64) {
	topic := kmsg.OffsetCommitRequestTopic{Topic: "t"}
	for p := range int32(50) {
		topic.Partitions = append(topic.Partitions, kmsg.OffsetCommitRequestTopicPartition{Partition: p, Offset: offset, Metadata: new(strings.Repeat("x", 4000))})
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	wait.Within(t, 2*time.Minute, func() string {
		resp, err := (&kmsg.OffsetCommitRequest{Group: "g", Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{topic}}).RequestWith(ctx, client)
		return unless(err == nil && resp.Topics[0].Partitions[0].ErrorCode == 0, "commit", offset, resp, err)
	})
}
