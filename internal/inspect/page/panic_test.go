package page

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

type panickingStore struct{ *memory.Store }

func (panickingStore) Range(context.Context, registry.RangeRequest) (registry.RangeResult, error) {
	panic(contain.Drill)
}

func TestPanicOfAPollContinuesInItsRequest(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		h, o := New(), observe()
		h.Start(Sources{Observer: o, Store: panickingStore{memory.New()}})
		for range maxStreams + 1 { // each gives back its place and its turn
			if contain.Catch(func() {
				h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/events?view=cluster", nil))
			}) == nil {
				t.Fatal("no panic")
			}
		}
		if h.Close(); o.subscribers != 0 || h.site.doctor.busy.Load() {
			t.Errorf("%d subscribers are left, or the doctor is busy", o.subscribers)
		}
	})
}
