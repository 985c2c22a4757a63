package access

import (
	"bytes"
	"testing"

	"github.com/muster-io/muster/registry"
)

func TestWhoeverMayResetAnOffsetMayClearItsMark(t *testing.T) {
	table := NewTable("")
	for _, r := range []Resource{Group("g"), Topic("t")} {
		table.Apply(eventOf(ACL{Principal: "User:a", Host: Wildcard, Operation: Read, Resource: r}, false))
	}
	for _, c := range []struct {
		op      registry.Op
		allowed bool
	}{
		{registry.Put("/cluster/cutover/starts/g/t/0", []byte("1"), 0), true},
		{registry.Put("/cluster/cutover/starts/other/t/0", []byte("1"), 0), false},
		{registry.Delete("/consumers/g/lost_logs/t/1-0"), true},
		{registry.Delete("/consumers/g/lost_logs/other/1-0"), false},
		{registry.Delete("/consumers/other/lost_logs/t/1-0"), false},
		{registry.Put("/consumers/g/lost_logs/t/1-0", []byte("{}"), 0), true},
		{registry.Put("/consumers/g/lost_logs/other/1-0", []byte("{}"), 0), false},
		{registry.Put("/consumers/other/lost_logs/t/1-0", []byte("{}"), 0), false},
		{registry.Put("/cluster/kept/g/id/0", []byte("5"), 0), true},
		{registry.Put("/cluster/kept/other/id/0", []byte("5"), 0), false},
		{registry.Put("/cluster/losses/id/0", []byte("{}"), 0), false},
	} {
		if err := table.CheckWrite(Client{Principal: "User:a", Profile: true}, c.op); (err == nil) != c.allowed {
			t.Errorf("%+v: %v", c.op, err)
		}
	}
}

func TestWhatAProfileMayWriteInAGroup(t *testing.T) {
	table := NewTable("")
	for _, r := range []Resource{Group("g"), Topic("t")} {
		table.Apply(eventOf(ACL{Principal: "User:a", Host: Wildcard, Operation: Read, Resource: r}, false))
	}
	c := Client{Principal: "User:a", Profile: true}
	session := c.lease(1, false)
	for key, want := range map[string]struct {
		limit int // 0 if it may not write the key
		lease registry.LeaseID
	}{
		"ids/m":            {512 << 10, session},
		"owners/t/1-0":     {8 << 10, session},
		"storage/m":        {4 << 10, session},
		"joining/m":        {4 << 10, session},
		"failing/m":        {16 << 10, session},
		"offsets/t/1-0":    {32, 0},
		"resets/t/1-0":     {4 << 10, 0},
		"superseded/t/1-0": {4 << 10, 0},
		"lost_logs/t/1-0":  {4 << 10, 0},
		"epochs/t/1-0":     {128, 0},
		"history/1":        {128 << 10, 0},
		"target":           {1 << 20, 0},
		"last_reset":       {registry.MaxTxnBytes, 0},
		"since":            {4 << 10, 0},

		"target/paused": {}, "migration": {}, "protocol": {}, "mixed": {}, "unknown": {}, "ids": {}, "offsets/t": {},
		"owners/other/1-0": {}, "offsets/other/1-0": {}, "resets/other/1-0": {}, "superseded/other/1-0": {},
	} {
		may := func(size int, lease registry.LeaseID) bool {
			value := bytes.Repeat([]byte(" "), size)
			copy(value, `{"subscription":{"t":1},"pattern":"static"}`) // only a registration is parsed
			return table.CheckWrite(c, registry.Put("/consumers/g/"+key, value, lease)) == nil
		}
		if may(want.limit, want.lease) != (want.limit > 0) || may(want.limit+1, want.lease) || may(want.limit, session-want.lease) {
			t.Errorf("%s: want the limit %d, and only the lease %d", key, want.limit, want.lease)
		}
	}
}

// etcd has one code for all denials, so the tools of each release know a revocation by this text.
func TestRevocationKeepsItsReleasedText(t *testing.T) {
	if got := ErrRevoked.Error(); got != "has been revoked, or is newer than a restored backup" {
		t.Errorf("the text is now %q", got)
	}
}
