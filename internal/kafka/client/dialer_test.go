package client

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestEveryTransportUsesTheDialer(t *testing.T) {
	seeds := []string{"advertised:1"}
	for name, use := range map[string]func(context.Context, Dialer) error{
		"franz-go": func(ctx context.Context, d Dialer) error {
			c, err := d.NewClient(seeds)
			if err == nil {
				defer c.Close()
				_, err = c.Request(ctx, kmsg.NewPtrMetadataRequest())
			}
			return err
		},
		"Cluster": func(ctx context.Context, d Dialer) error {
			c, err := d.NewCluster(seeds, "test", false)
			if err == nil {
				defer c.Close()
				_, err = c.Metadata(ctx)
			}
			return err
		},
		"Channel": func(ctx context.Context, d Dialer) error {
			c := Channel{Dialer: d, Backoff: time.Hour, Logger: slog.New(slog.DiscardHandler),
				Brokers: func(context.Context) ([]string, error) { return seeds, nil }}
			_, err := c.Connect(ctx)
			return err
		},
	} {
		ctx, cancel := context.WithCancelCause(t.Context())
		err := use(ctx, Dialer{Redirects: map[string]string{seeds[0]: "local:2"}, Dial: func(_ context.Context, address string) (net.Conn, error) {
			cancel(errors.New(address))
			return nil, errors.New("refused")
		}})
		cancel(errors.New("nothing"))
		if dialed := context.Cause(ctx).Error(); err == nil || dialed != "local:2" {
			t.Errorf("%s dialed %s, with error %v", name, dialed, err)
		}
	}
}

func TestSeeds(t *testing.T) {
	st, root := memory.New(), registry.Root("/r")
	want := func(addresses []string, unreadable int, topic bool) {
		t.Helper()
		seeds, skipped, err := Seeds(t.Context(), st, root)
		if err != nil || !slices.Equal(seeds, addresses) || len(skipped) != unreadable {
			t.Errorf("Seeds = %v, %v, %v, want %v and %d skipped", seeds, skipped, err, addresses, unreadable)
		}
		if exists, err := HasOffsetsTopic(t.Context(), st, root); err != nil || exists != topic {
			t.Errorf("HasOffsetsTopic = %v, %v, want %v", exists, err, topic)
		}
	}
	want(nil, 0, false)
	if _, err := (Dialer{}).NewCluster(nil, "test", false); !errors.Is(err, registry.ErrNoBroker) {
		t.Errorf("a cluster without seeds: %v", err)
	}
	_, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{
		registry.Put(root.Broker(1), []byte(`{"version":1,"host":"b","port":1}`), 0),
		registry.Put(root.Broker(2), []byte(`{"version":1,"host":"::1","port":2}`), 0),
		registry.Put(root.Broker(3), []byte(`{"version":1,"host":"c"}`), 0),
		registry.Put(root.Topic("__consumer_offsets"), []byte(`{}`), 0),
	}})
	if err != nil {
		t.Fatal(err)
	}
	want([]string{"[::1]:2", "b:1"}, 1, true)
}
