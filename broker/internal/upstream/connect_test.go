package upstream_test

import (
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/muster-io/muster/internal/testkit/behind"
)

func TestReadyNamesTheCluster(t *testing.T) {
	t.Parallel()
	d := behind.Start(t, behind.Config(t, behind.Kafka(t, kfake.ClusterID("blue"))))
	ready, checks := d.Ready()
	for _, c := range checks {
		if ready && c.Name == "kafka" && strings.Contains(c.Reason, "blue") {
			return
		}
	}
	t.Errorf("ready %v, checks %v", ready, checks)
}
