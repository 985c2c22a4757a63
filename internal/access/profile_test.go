package access

import (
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
