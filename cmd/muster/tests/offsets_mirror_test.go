//go:build integration

package tests

import (
	"context"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// The source has the records 0 to 299. The mirror has begun at 100, and has not got beyond 279.
func TestImportByTimeFindsTheRecordsInAMirror(t *testing.T) {
	parallel(t)
	source, _ := startDaemon(t, daemonConfig(t))
	mirror, _ := startDaemon(t, daemonConfig(t))
	atSource, atMirror := " --etcd-endpoints "+source.EtcdEndpoints()[0], " --etcd-endpoints "+mirror.EtcdEndpoints()[0]
	began := time.Now().Add(-time.Hour)
	fill := func(address, at string, first, end int) {
		mustCall(t, 0, "topics create orders"+at)
		var records []*kgo.Record
		for i := first; i < end; i++ {
			records = append(records, &kgo.Record{Topic: "orders", Value: []byte(strconv.Itoa(i)), Timestamp: began.Add(time.Duration(i) * time.Second)})
		}
		ctx, cancel := context.WithTimeout(t.Context(), wait.Patience) // the daemon may not have heard of the topic yet
		defer cancel()
		if err := upstreamtest.Client(t, []string{address}, kgo.UnknownTopicRetries(-1)).ProduceSync(ctx, records...).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}
	fill(source.Address(), atSource, 0, 300)
	fill(mirror.Address(), atMirror, 100, 280)
	inMirror := map[int]int{0: 0, 50: 0, 150: 50, 279: 179, 290: 180, 300: 180}
	for offset := range inMirror {
		mustCall(t, 0, fmt.Sprintf("offsets reset g%d --topic orders --to-offset %[1]d --store topic --execute%s", offset, atSource))
	}
	from := "offsets import --kafka " + source.Address() + atMirror
	mustCall(t, 0, from+" --group g150 --dry-run", "skips 150 records", "--by-time")
	mustCall(t, 2, from+" --by-time --to-earliest", "cannot go with")
	mustCall(t, 2, "offsets import - --by-time"+atMirror, "needs --kafka")
	mustCall(t, 0, from+" --by-time", "6 offsets written")
	for offset, want := range inMirror {
		mustCall(t, 0, fmt.Sprintf("offsets export g%d --store topic%s", offset, atMirror), fmt.Sprintf("-0:%d\n", want))
	}
}
