package upstream_test

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/upstream"
)

func TestOnlyLastingDelaysAreReported(t *testing.T) {
	withBrokers(t, func(r *brokersRig) {
		want := func(cause upstream.Cause) {
			r.Helper()
			if got := r.Delays(); (len(got) == 0) != (cause == "") || cause != "" && got[0].Cause != cause {
				r.Fatalf("got %v, want %q", got, cause)
			}
		}
		for key, cause := range map[kmsg.Key]upstream.Cause{kmsg.Fetch: upstream.FetchQuota, kmsg.Produce: upstream.ProduceQuota} {
			for range 3 {
				r.Observe(r.Context(), 0, key.Request(), time.Now(), 4*time.Second, nil)
				want("")
				time.Sleep(5 * time.Second)
			}
			want(cause)
			time.Sleep(15 * time.Second)
			want("")
		}
		r.frozen[0].Store(true)
		_, _ = r.Ask(r.Context(), endOfOrders())
		want(upstream.SilentBroker)
		r.frozen[0].Store(false)
		_, err := r.Ask(r.Context(), endOfOrders())
		r.must(err)
		want("")
	})
}
