package client

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/muster-io/muster/internal/testkit/soak"
)

// franz-go sometimes gives the second attempt the connection that the broker has just closed.
func TestClosedConnectionHintsAtSASL(t *testing.T) {
	t.Parallel()
	kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.EnableSASL(), kfake.Superuser("PLAIN", "ops", "secret"))
	if err != nil {
		t.Fatal(err)
	}
	defer kafka.Close()
	c, err := Dialer{}.NewCluster(kafka.ListenAddrs(), "test", false)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for range soak.Rounds(300, 3000) {
		if _, err := c.Metadata(t.Context()); err == nil || !strings.Contains(err.Error(), "may require SASL") {
			t.Fatalf("got %v, want a hint at SASL", err)
		}
	}
}
