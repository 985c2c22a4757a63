package broker

import (
	"context"

	"github.com/muster-io/muster/broker/api"
)

type mirrorPart struct{}

func (d *Daemon) assembleMirror() {}

// checkKafkaCluster runs with and without --kafka, before the daemon registers.
func (d *Daemon) checkKafkaCluster(context.Context) error { return nil }

func (d *Daemon) startMirror(context.Context) error { return nil }

func (d *Daemon) mirrorOptions(*api.Options) {}
