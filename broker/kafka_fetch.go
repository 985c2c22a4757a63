package broker

import (
	"github.com/muster-io/muster/broker/api"
)

type windowsPart struct{}

func (d *Daemon) assembleWindows() {}

func (d *Daemon) startWindows() {}

func (d *Daemon) windowsOptions(*api.Options) {}
