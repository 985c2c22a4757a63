package storage_test

import (
	"testing"

	"github.com/muster-io/muster/internal/testkit/soak"
)

func TestMain(m *testing.M) {
	soak.CollectLess()
	m.Run()
}
