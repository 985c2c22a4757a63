package broker

import (
	"errors"
	"time"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/clients"
	"github.com/muster-io/muster/broker/internal/drops"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// noteRequest is the hook wire.Hooks.OnReceive of a daemon with --kafka.
func (d *Daemon) noteRequest(r *wire.Request) {
	if u := api.UseOf(r); u != (clients.Use{}) && !d.guard.Rights().IsStranger(r.Client) {
		d.clients.Note(api.SenderOf(r), u, r.Received)
	}
}

// noteCutOff is the hook wire.Hooks.OnProducerCutOff.
func (d *Daemon) noteCutOff(remote, clientID string, client *access.Client, err error) {
	drop := drops.Drop{ClientID: clientID, Host: access.ClientAt(remote).Address.String(), Err: err}
	drop.Persists = client != nil && !d.guard.Rights().IsStranger(*client)
	if errors.Is(err, wire.ErrNotAllowed) {
		drop.Cure = "if it is your producer, add its network to --listen-allow"
	}
	d.drops.Note(drop, time.Now())
}
