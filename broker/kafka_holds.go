package broker

import (
	"github.com/muster-io/muster/broker/api"
)

type holdsPart struct{}

func (d *Daemon) startHolds() {}

func (d *Daemon) holdsOptions(*api.Options) {}
