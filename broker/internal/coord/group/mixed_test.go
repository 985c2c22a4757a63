package group_test

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coord/group"
)

// Only a claim checks the members in the registry, and they may have changed since the last one.
func TestEmptyMixedGroupClaimsItsNameAgain(t *testing.T) {
	for how, empty := range map[string]func(*consumerDriver){
		"its first client is refused": func(d *consumerDriver) {
			d.Join(&group.Call{}, joinRequest(name, "", 1), "c", "/host", d.now) // not a subscription
			d.carryOut(d.Claimed(name, group.ErrMixed, d.now))
		},
		"its last client leaves": func(d *consumerDriver) {
			wantErr(t, d.beat("a"), nil)
			out, err := d.Mix(name, d.now)
			wantErr(t, err, nil)
			d.carryOut(out)
			wantErr(t, d.leave("a"), nil)
		},
	} {
		d := newConsumerDriver(group.Config{}, 2)
		empty(d)
		call := &group.Call{}
		d.carryOut(d.Join(call, joinRequest(name, "", 10), "c", "/host", d.now))
		if !d.Unmix(name, false, d.now).Claim || call.Response != nil {
			t.Errorf("after %s, the group admits a client without a claim", how)
		} else if out := d.Claimed(name, kerr.InconsistentGroupProtocol, d.now); len(out.Answered) == 0 {
			t.Errorf("after %s, the next client gets no answer", how)
		}
	}
}

func TestMixedGroupWithClientsEndsOnlyWithItsKey(t *testing.T) {
	d := newConsumerDriver(group.Config{}, 2)
	wantErr(t, d.beat("a"), nil)
	out, err := d.Mix(name, d.now)
	wantErr(t, err, nil)
	d.carryOut(out)
	for _, hasKey := range []bool{false, true} {
		d.carryOut(d.Unmix(name, hasKey, d.now))
		if g, _ := d.Summary(name); g.Mixed == hasKey {
			t.Errorf("with the protocol key: %v, mixed: %v", hasKey, g.Mixed)
		}
	}
}
