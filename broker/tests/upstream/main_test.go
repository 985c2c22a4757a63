//go:build integration

package tests

import (
	"testing"

	"github.com/muster-io/muster/internal/testkit/soak"
)

// These tests spend most of their time waiting for the daemon's timers.
func TestMain(m *testing.M) {
	soak.SetParallel(8)
	soak.CollectLess()
	m.Run()
}
