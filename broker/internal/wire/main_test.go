package wire

import (
	"testing"

	"github.com/muster-io/muster/internal/testkit/soak"
)

func TestMain(m *testing.M) {
	soak.SetParallel(4) // most parallel tests wait for a timeout
	m.Run()
}
