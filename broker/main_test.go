package broker_test

import (
	"testing"

	"github.com/muster-io/muster/internal/race"
	"github.com/muster-io/muster/internal/soak"
)

func TestMain(m *testing.M) {
	if !race.Enabled {
		soak.SetParallel(4)
	}
	m.Run()
}
