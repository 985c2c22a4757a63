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
