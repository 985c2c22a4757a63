package broker

import (
	"github.com/muster-io/muster/offsets/groupapi"
)

// Dialer returns how this process reaches the daemons: like [groupapi.NewDialer], but this one
// always at its listener.
func (d *Daemon) Dialer() groupapi.Dialer {
	dialer := d.dialer
	if d.listener != nil {
		dialer.Redirects = map[string]string{d.Address(): d.listener.Addr().String()}
	}
	return dialer
}
