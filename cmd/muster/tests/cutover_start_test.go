//go:build integration

package tests

import (
	"os"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/daemontest"
)

func TestVerifyCountsAStartAtTheLogsStartAsIntact(t *testing.T) {
	parallel(t)
	a := newArchived(t, os.Args[0], daemontest.Dir(t))
	old, etcd := a.serveCutover(daemontest.Address(t)), " --etcd-endpoints "+a.etcd
	a.run("topics create orders --partitions 2", "")
	for _, p := range []string{"0", "1"} {
		a.run("produce orders --partition "+p, "first\nsecond\n")
	}
	for _, group := range []string{"waits", "rests", "skips"} {
		setOld(old, "/consumers/"+group+"/offsets/orders/0", "1")
	}
	mustCall(t, 0, "cutover take rests skips"+etcd)
	mustCall(t, 0, "cutover verify rests skips"+etcd, "0 intact") // the copier now knows that both rest without an offset

	for _, group := range []string{"waits", "rests"} {
		if out := mustCall(t, 0, "consume orders -e --group "+group+etcd); strings.Count(out, "\n") != 3 {
			t.Errorf("group %s has read %q", group, out)
		}
		mustCall(t, 0, "cutover verify "+group+etcd, "0 with a gap, 0 unknown")
	}
	mustCall(t, 0, "consume orders -e --group skips --set auto.offset.reset=largest"+etcd)
	mustCall(t, 1, "cutover verify skips"+etcd, "no-offset")
	mustCall(t, 0, "registry doctor"+etcd)
}
