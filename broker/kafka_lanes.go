package broker

import (
	"github.com/muster-io/muster/broker/api"
)

type lanesPart struct{}

func (d *Daemon) assembleLanes() {}

func (d *Daemon) startLanes() {}

func (d *Daemon) lanesOptions(*api.Options) {}
