//go:build !race

package broker

import "testing"

// The schedules of package standin cannot catch these.
func TestMixedGroupMutantsAreCaught(t *testing.T) {
	const machine, standIns = "internal/coord/group/", "internal/coord/standin/"
	const yields, refused = "TestKafkaMemberYieldsToTheOwnerKey", "TestClientsThatCannotMixAreRefused"
	catchMutants(t, []daemonMutant{
		{"foreign partition is kept", machine + "mixed_shares.go", "share.Foreign && c.owners[p] != nil", "false", yields},
		{"foreign partition is given", machine + "mixed_shares.go", " && !g.mixed.shares[p].Foreign", "", yields},
		{"keys outlive their topic", standIns + "changes.go", "s.outlived(p) || ", "", "TestStandInDropsTheKeysOfADeletedTopic"},
		{"user data is ignored", machine + "mixed.go", "len(meta.UserData) > 0", "false", refused},
		{"members are ignored", machine + "mixed.go", "len(g.members) == 0", "true", refused},
		{"strategy is ignored", standIns + "check.go", `why != ""`, "false", refused},
	})
}
