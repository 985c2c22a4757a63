//go:build integration

package tests

import (
	"testing"

	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
)

func TestMain(m *testing.M) {
	if !race.Enabled {
		soak.SetParallel(6) // a cluster takes about 100 of the 1,024 files that may be open
		soak.CollectLess()
	}
	m.Run()
}
