//go:build integration

package tests

import (
	"context"
	"io"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

func TestMemberMetricsOfANameThatIsNoText(t *testing.T) {
	const group = "label\xff"
	clearAfter(t, live.store, registry.Root("").Group(group).Prefix())
	if status, _, stderr := ask(t, "", "topics", "create", "labelled", "--partitions", "1"); status != 0 {
		t.Fatal(stderr)
	}
	t.Cleanup(func() { ask(t, "", "topics", "delete", "labelled") })
	var consuming sync.WaitGroup
	defer consuming.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	at := daemontest.Address(t)
	consuming.Go(func() {
		app.Run(ctx, []string{"muster", "consume", "--group", group, "--topic", "labelled", "--http", at, "--etcd-endpoints", live.daemon.EtcdEndpoints()[0]},
			strings.NewReader(""), io.Discard, io.Discard)
	})
	wait.For(t, func() string {
		_, body := readPage(t, "http://"+at+"/metrics")
		return unless(strings.Contains(body, "muster_member_partitions_owned{group=\"label\uFFFD\"} 1"), body)
	})
}
