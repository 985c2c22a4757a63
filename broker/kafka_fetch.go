package broker

import (
	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/internal/upstream/windows"
)

type windowsPart = *windows.Windows

func (d *Daemon) assembleWindows() {
	d.windows = windows.New(windows.Options{Kafka: d.kafka, Buffer: int64(d.cfg.KafkaBuffer), Metrics: d.metrics, Logger: d.log})
}

func (d *Daemon) startWindows() { d.work.Go(func() { d.windows.Run(d.ctx) }) }

func (d *Daemon) windowsOptions(o *api.Options) { o.Kafka.Fetcher = d.windows }
