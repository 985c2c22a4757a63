package consumer

import (
	"fmt"
	"strings"
	"testing"

	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

func TestStartAtAStaleStoreWarnsWithBothOffsets(t *testing.T) {
	for _, c := range []struct {
		name            string
		storage         offsets.Storage
		registry, topic int64
		superseded      bool
		warns           bool
	}{
		{"the topic is newer", "", 10, 30, false, true},
		{"the topic is newer, and the registry is set", offsets.InRegistry, 10, 30, false, true},
		{"the registry is newer", offsets.InTopic, 30, 10, false, true},
		{"the registry has gone back", offsets.InTopic, 10, 30, true, true},
		{"its own store has gone back", offsets.InRegistry, 10, 30, true, false},
		{"its own store is ahead", offsets.InTopic, 10, 30, false, false},
		{"the stores agree", offsets.InRegistry, 30, 30, false, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			withStores(t, Config{Storage: c.storage, Dual: new(false)}, nil, func(t *testing.T, b *twoStores) {
				b.put(0, c.registry, c.topic)
				b.write(registry.Put(b.d.c.cfg.Root.Topic("__consumer_offsets"), []byte(`{"version":1,"partitions":{"0":[1]}}`), 0))
				if c.superseded {
					b.write(b.d.c.group.Supersede(part(0), c.topic, nil))
				}
				b.run()
				b.begin(0)
				b.is(secondAndHalf, 0, fmt.Sprint(c.registry, " ", c.topic))
				both := fmt.Sprintf("in_registry=%d in_topic=%d", c.registry, c.topic)
				if log := b.log.String(); strings.Contains(log, both) != c.warns || strings.Contains(log, "WARN") != c.warns {
					t.Errorf("want a warning: %v; the log has:\n%s", c.warns, log)
				}
			})
		})
	}
}
