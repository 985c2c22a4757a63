package broker_test

import (
	"testing"

	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
)

func TestMain(m *testing.M) {
	if !race.Enabled {
		soak.SetParallel(4)
	}
	m.Run()
}
