package member

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/rebalance/membership"
)

type fakeMember struct {
	stands membership.Standing
	err    error
}

func (f *fakeMember) ID() string { return "m" }

func (f *fakeMember) Standing(ctx context.Context) (membership.Standing, error) {
	if f.err != nil {
		<-ctx.Done()
	}
	return f.stands, f.err
}

// A member is healthy if its loop responds, and ready if it is also registered.
func TestProbesOfAMember(t *testing.T) {
	for _, c := range []struct {
		member         fakeMember
		health, ready  int
		healthy, about string
	}{
		{fakeMember{}, 200, 503, "healthy\n", "not ready: registration: the member is not registered"},
		{fakeMember{stands: membership.Standing{Registered: true, Left: 5 * time.Second, Owned: 3}}, 200, 200, "healthy\n",
			"ok     registration: registered, session has 5.0 s left, 3 partitions owned"},
		{fakeMember{stands: membership.Standing{Waiting: true}}, 200, 200, "healthy\n", "ok     registration: waits to take the place"},
		{fakeMember{stands: membership.Standing{Registered: true, Owned: 3, Failing: 3}}, 200, 200, "healthy\n", "ok     registration"},
		{fakeMember{err: errors.New("it hangs")}, 503, 503, "not healthy: loop: has not responded", "not ready: loop: has not responded"},
	} {
		s := httptest.NewServer(EndpointOf(&c.member, Probes{Limit: time.Millisecond}, membership.NewMetrics()).Pages(slog.New(slog.DiscardHandler)))
		if status, body := readPage(t, s.URL+"/healthz"); status != c.health || !strings.HasPrefix(body, c.healthy) {
			t.Errorf("%+v: %d %s", c.member, status, body)
		}
		if status, body := readPage(t, s.URL+"/readyz?verbose"); status != c.ready || !strings.Contains(body, c.about) {
			t.Errorf("%+v: %d %s", c.member, status, body)
		}
		s.Close()
	}
}

func TestMemberWhoseWorkAllFailsIsNotReady(t *testing.T) {
	for _, c := range []struct{ owned, failing, status int }{{0, 0, 200}, {3, 0, 200}, {3, 2, 200}, {3, 3, 503}, {1, 1, 503}} {
		m := &fakeMember{stands: membership.Standing{Registered: true, Owned: c.owned, Failing: c.failing}}
		s := httptest.NewServer(EndpointOf(m, Probes{Limit: time.Minute, NeedsWork: true}).Pages(slog.New(slog.DiscardHandler)))
		if status, body := readPage(t, s.URL+"/readyz"); status != c.status {
			t.Errorf("%+v: %d %s", c, status, body)
		}
		if status, body := readPage(t, s.URL+"/healthz"); status != 200 {
			t.Errorf("%+v: a restart would not help, but /healthz says %d %s", c, status, body)
		}
		s.Close()
	}
}

type panickingMember struct{ fakeMember }

func (*panickingMember) Standing(context.Context) (membership.Standing, error) { panic(contain.Drill) }

func TestMemberCountsAPanicOfItsEndpoint(t *testing.T) {
	s := httptest.NewServer(EndpointOf(&panickingMember{}, Probes{Limit: time.Minute}, membership.NewMetrics()).Pages(slog.New(slog.DiscardHandler)))
	defer s.Close()
	readPage(t, s.URL+"/readyz")
	if _, body := readPage(t, s.URL+"/metrics"); !strings.Contains(body, `muster_panics_total{part="http"} 1`) {
		t.Error(body)
	}
}

func readPage(t *testing.T, url string) (status int, body string) {
	t.Helper()
	res, err := http.Get(url)
	if err != nil {
		return 0, err.Error()
	}
	defer res.Body.Close()
	data, err := io.ReadAll(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	return res.StatusCode, string(data)
}
