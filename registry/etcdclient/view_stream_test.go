package etcdclient

import (
	"testing"
	"time"

	"github.com/muster-io/muster/registry"
)

// etcd reports no progress on a stream with a watch that is not up to date.
func TestViewIsNotSilencedByAnotherWatch(t *testing.T) {
	t.Parallel()
	st := openOwn(t)
	st.Watch(t.Context(), "/future/", 1000)
	v := openView(t, st, registry.ViewOptions{}, "/a/")
	select {
	case <-v.Watching():
	case <-time.After(longEnough):
		t.Error("the view hears no progress")
	}
}

func TestRequestProgressReachesViews(t *testing.T) {
	t.Parallel()
	st := openOwn(t)
	v := openView(t, st, registry.ViewOptions{Stall: time.Hour}, "/a/")
	<-v.Watching()
	res, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("/b", nil, 0)}})
	for deadline := time.Now().Add(longEnough); err == nil && v.Revision() < res.Revision && time.Now().Before(deadline); {
		err = st.RequestProgress(t.Context())
		time.Sleep(10 * time.Millisecond)
	}
	if err != nil || v.Revision() < res.Revision {
		t.Errorf("the view is at revision %d, want %d; error %v", v.Revision(), res.Revision, err)
	}
}
