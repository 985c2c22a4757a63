//go:build integration

package tests

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestMetricsOfClassicGroups(t *testing.T) {
	t.Parallel()
	cfg := withHTTP(t)
	onePromptCoordinator(&cfg)
	cfg.GroupMaxMemoryBytes = 64 << 20
	d, _, s := coordinating(t, cfg, map[string]int32{"t": 3})
	joined := s.wantCode(newJoin(3, "g", "t", "missing"), nil).(*kmsg.JoinGroupResponse)
	sync := soleMember{"g", joined.MemberID, joined.Generation}.sync()
	plan := kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{{Topic: "t", Partitions: []int32{0, 2}}}}
	sync.GroupAssignment[0].MemberAssignment = plan.AppendTo(nil)
	s.wantCode(sync, nil)
	s.formGroup(newJoin(3, "unreadable", "t"))
	s.parkJoin("unreadable")
	other := newJoin(3, "g")
	other.ProtocolType = "connect"
	s.wantCode(other, kerr.InconsistentGroupProtocol)

	for series, want := range map[string]float64{
		`muster_group_members{group="g"}`:                                       1,
		`muster_group_partitions_owned{group="g"}`:                              2,
		`muster_group_partitions_ownerless{group="g"}`:                          1,
		`muster_group_rebalances_total{group="g",reason="member_joined"}`:       1,
		`muster_group_partitions_owned{group="unreadable"}`:                     0,
		`muster_group_rebalancing{group="unreadable"}`:                          1,
		`muster_groups{kind="classic",state="stable"}`:                          1,
		`muster_group_joins_refused_total{error="INCONSISTENT_GROUP_PROTOCOL"}`: 1,
		`muster_group_memory_limit_bytes`:                                       64 << 20,
	} {
		if got, ok := sample(t, d.HTTPAddress(), series); got != want || !ok {
			t.Errorf("%s is %v (%v), want %v", series, got, ok, want)
		}
	}
	if used, _ := sample(t, d.HTTPAddress(), "muster_group_memory_bytes"); used <= 0 {
		t.Errorf("groups use %v bytes", used)
	}
}
