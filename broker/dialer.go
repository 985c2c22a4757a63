package broker

import "github.com/muster-io/muster/offsets/groupapi"

// Dialer returns how this process reaches the daemons. It reaches this one at its listener,
// because in a container the advertised address may work only from outside.
func (d *Daemon) Dialer() groupapi.Dialer {
	if d.listener == nil {
		return groupapi.Dialer{}
	}
	return groupapi.Dialer{Redirects: map[string]string{d.Address(): d.listener.Addr().String()}}
}
