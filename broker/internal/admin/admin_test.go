package admin

import (
	"errors"
	"testing"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/registry/memory"
)

// A daemon whose lease may have expired writes nothing to the registry.
func TestNoWritesWithoutASession(t *testing.T) {
	st, ctx := memory.New(), t.Context()
	before := st.Revision()
	a := &Service{Store: st, CheckSession: func() error { return registration.ErrNoSession }}
	_, create := a.CreateTopic(ctx, api.NewTopic{Name: "t"})
	_, remove := a.DeleteTopic(ctx, "t", uuid.Nil)
	for name, err := range map[string]error{
		"CreateTopic":     create,
		"DeleteTopic":     remove,
		"AutoCreateTopic": a.AutoCreateTopic(ctx, "t"),
		"AddPartitions":   a.AddPartitions(ctx, api.NewPartitions{Topic: "t"}),
		"AlterTopic":      a.AlterTopic(ctx, api.AlterTopic{Topic: "t"}),
	} {
		if !errors.Is(err, kerr.RequestTimedOut) || !errors.Is(err, registration.ErrNoSession) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if _, err := NewProducerIDs(st, "", a.CheckSession, prometheus.NewRegistry()).ProducerID(ctx); !errors.Is(err, kerr.CoordinatorLoadInProgress) {
		t.Errorf("ProducerID: %v", err)
	}
	if st.Revision() != before {
		t.Error("the registry was written")
	}
}
