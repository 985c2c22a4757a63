package broker

import (
	"errors"
	"time"

	"github.com/muster-io/muster/broker/internal/drops"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// noteCutOff is the hook wire.Hooks.OnProducerCutOff.
func (d *Daemon) noteCutOff(remote, clientID string, err error) {
	drop := drops.Drop{ClientID: clientID, Host: access.ClientAt(remote).Address.String(), Err: err}
	if errors.Is(err, wire.ErrNotAllowed) {
		drop.Cure = "if it is your producer, add its network to --listen-allow"
	}
	d.drops.Note(drop, time.Now())
}
