//go:build integration

package tests

import (
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// max.message.bytes of the offsets topic can be raised for a large group, but not lowered.
func TestLargeGroupRecord(t *testing.T) {
	t.Parallel()
	cfg := few(t, onePromptCoordinator)
	cfg.TopicConfig = map[string]string{"max.message.bytes": "100"}
	d, st, s := coordinating(t, cfg, map[string]int32{"t": 1})
	s.formGroup(newJoin(3, "small", "t"))
	join := newJoin(3, "large")
	join.Protocols[0].Metadata = make([]byte, 2<<20)
	var m soleMember
	rejoin := func() kmsg.Request {
		joined := s.wantCode(join, nil).(*kmsg.JoinGroupResponse)
		join.MemberID, m = joined.MemberID, soleMember{join.Group, joined.MemberID, joined.Generation}
		return m.sync()
	}
	s.wantCode(rejoin(), kerr.UnknownServerError)
	_, err := registry.AlterTopicConfig(t.Context(), st, "", "__consumer_offsets", map[string]string{"max.message.bytes": "8388608"}, nil)
	must(t, err)
	wait.For(t, func() string {
		if code := s.ask(rejoin()).(*kmsg.SyncGroupResponse).ErrorCode; code != 0 {
			return fmt.Sprint("SyncGroup got error ", code)
		}
		return ""
	})
	s.nc.Close()
	must(t, d.Close())
	s = dial(t, daemontest.Start(t, cfg))
	settled(t, s.d, join.Group)
	s.wantCode(m.heartbeat(), nil)
}
