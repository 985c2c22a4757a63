package etcdclient_test

import (
	"testing"
	"time"

	"github.com/muster-io/muster/internal/etcdtest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// etcd reports no progress on a stream with a watch that is not up to date.
func TestViewIsNotSilencedByAnotherWatch(t *testing.T) {
	t.Parallel()
	st, err := etcdclient.Open(t.Context(), etcdclient.Options{Endpoints: []string{etcdtest.Start(t, nil)}})
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	st.Watch(t.Context(), "/future/", 1000)
	v, err := registry.OpenView(t.Context(), st, []string{"/a/"}, registry.ViewOptions{}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer v.Close()
	select {
	case <-v.Watching():
	case <-time.After(30 * time.Second):
		t.Error("the view hears no progress")
	}
}

func TestRequestProgressReachesViews(t *testing.T) {
	t.Parallel()
	st, err := etcdclient.Open(t.Context(), etcdclient.Options{Endpoints: []string{etcdtest.Start(t, nil)}})
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	v, err := registry.OpenView(t.Context(), st, []string{"/a/"}, registry.ViewOptions{Stall: time.Hour}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer v.Close()
	<-v.Watching()
	res, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("/b", nil, 0)}})
	for deadline := time.Now().Add(30 * time.Second); err == nil && v.Revision() < res.Revision && time.Now().Before(deadline); {
		err = st.RequestProgress(t.Context())
		time.Sleep(10 * time.Millisecond)
	}
	if err != nil || v.Revision() < res.Revision {
		t.Errorf("the view is at revision %d, want %d; error %v", v.Revision(), res.Revision, err)
	}
}
