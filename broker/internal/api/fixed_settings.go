package api

import (
	"context"
	"log/slog"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A broker's settings and its log level are fixed when it starts, and there are no client metrics.
// Tools still delete what they may have set, as kafka-reassign-partitions does with throttles.

// rootLogger is Kafka's name for the logger that all others inherit from.
const rootLogger = "root"

// alterFixed accepts an alteration of such a resource if it changes nothing.
func (h *handlers) alterFixed(ctx context.Context, a *alteration) error {
	for _, c := range a.Changes {
		switch {
		case c.Op == kmsg.IncrementalAlterConfigOpDelete:
		case a.kind == kmsg.ConfigResourceTypeBroker:
			return refuse(kerr.InvalidRequest, "a broker's settings cannot be changed while it runs: %.80q needs a restart, if muster server has such a setting", c.Name)
		case a.kind == kmsg.ConfigResourceTypeClientMetrics:
			return refuse(kerr.InvalidRequest, "Muster collects no metrics from clients")
		case c.Op != kmsg.IncrementalAlterConfigOpSet || c.Name != rootLogger || c.Value != h.logLevel(ctx):
			return refuse(kerr.InvalidRequest, "a daemon has one log level, which only --log-level sets")
		}
	}
	return nil
}

// logLevel returns the lowest level that is logged, by Kafka's name.
func (h *handlers) logLevel(ctx context.Context) string {
	for _, level := range []slog.Level{slog.LevelDebug, slog.LevelInfo, slog.LevelWarn, slog.LevelError} {
		if h.opts.Logger.Enabled(ctx, level) {
			return level.String()
		}
	}
	return "FATAL"
}

func (h *handlers) loggerSettings(ctx context.Context) []Setting {
	return []Setting{{Name: rootLogger, Value: h.logLevel(ctx), Source: kmsg.ConfigSourceDynamicBrokerLoggerConfig, Type: kmsg.ConfigTypeString,
		ReadOnly: true, Documentation: "The level of the daemon's log: --log-level."}}
}
