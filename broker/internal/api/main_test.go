package api_test

import (
	"testing"

	"github.com/muster-io/muster/internal/testkit/soak"
)

func TestMain(m *testing.M) {
	soak.SetParallel(6) // the tests of rights mostly wait for etcd
	m.Run()
}
