package page

import (
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
)

func TestStreamsShareALimitOfRows(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		sized := func(name string, partitions int) *groups.Facts {
			return &groups.Facts{Group: name, Description: &groups.Description{Partitions: make([]groups.Row, partitions)}}
		}
		h, o := New(), observe(sized("large", maxRows+1), sized("small", freeRows))
		o.latest.At = time.Time{} // so that no frame has the rows
		h.Start(Sources{Observer: o})
		open := func(group string) int {
			w := httptest.NewRecorder()
			go h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/events?group="+group, nil))
			synctest.Wait()
			return w.Code
		}
		if first, second, small := open("large"), open("large"), open("small"); first != 200 || second != 503 || small != 200 {
			t.Errorf("statuses %d, %d and %d", first, second, small)
		}
		o.set(&groups.Observation{Groups: []*groups.Facts{sized("large", maxRows+1), sized("small", freeRows+1)}})
		time.Sleep(2 * heartbeat)
		if synctest.Wait(); h.streams != 1 {
			t.Errorf("%d streams; the one that has grown must end", h.streams)
		}
		if h.Close(); h.site.rows.Load() != 0 {
			t.Errorf("%d rows are left", h.site.rows.Load())
		}
	})
}
