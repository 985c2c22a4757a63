//go:build integration

package tests

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// The daemon has a process of its own, because its room for offsets follows from Go's memory limit.
func TestStatusWarnsBeforeNewGroupsAreRefused(t *testing.T) {
	parallel(t)
	a := newArchived(t, os.Args[0], daemontest.Dir(t))
	peer := "http://" + daemontest.Address(t)
	server := a.command("server --session-timeout 60s --offsets-topic-num-partitions 1")
	server.Args = append(server.Args, "--data-dir", a.dir, "--listen", a.address, "--etcd-listen-client", a.etcd, "--etcd-listen-peer", peer)
	server.Env = append(server.Env, "GOMEMLIMIT=128MiB") // new groups are refused from 16 MiB of offsets
	a.serve(server)
	a.run("topics create orders --partitions 50", "")

	client := a.client(namingTopics)
	topic := kmsg.OffsetCommitRequestTopic{Topic: "orders"}
	for p := range int32(50) {
		topic.Partitions = append(topic.Partitions, kmsg.OffsetCommitRequestTopicPartition{Partition: p, LeaderEpoch: -1, Metadata: new(strings.Repeat("m", 4000))})
	}
	groups := 0
	commitUpTo := func(n int) { // a group takes 0.2 MiB
		for ; groups < n; groups++ {
			wait.For(t, func() string {
				req := &kmsg.OffsetCommitRequest{Group: fmt.Sprint("job-", groups), Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{topic}}
				res, err := req.RequestWith(a.ctx, client)
				if err == nil {
					err = kerr.ErrorForCode(res.Topics[0].Partitions[0].ErrorCode)
				}
				return unless(err == nil, "the commit of", req.Group, "gets", err)
			})
		}
	}
	commitUpTo(50)
	a.await("status", "healthy: ")

	commitUpTo(66)
	a.await("status", "daemon 1 is short of room for new groups")
	etcd := " --etcd-endpoints " + a.etcd
	mustCall(t, 1, "status"+etcd, "the memory for offsets is", "muster groups delete", "--offsets-retention-minutes, which applies to every idle group", "group-room-short")
	commitUpTo(70)

	for i := range 20 {
		mustCall(t, 0, fmt.Sprint("groups delete job-", i, etcd))
	}
	a.await("status", "healthy: ")
}
