package etcdclient

import (
	"errors"
	"net/url"
	"strings"
	"testing"

	"go.etcd.io/etcd/server/v3/embed"

	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/registry"
)

func TestReclaimCluster(t *testing.T) {
	t.Parallel()
	const quota = 1 << 20
	// One member advertises an address at which another cluster answers.
	other := openOwn(t)
	first := put(t, other, "/a", "1")
	put(t, other, "/a", "2")
	members := etcdtest.StartCluster(t, 3, func(c *embed.Config) {
		c.QuotaBackendBytes, c.BackendBatchLimit = quota, 1
		if c.Name == "member-2" {
			c.AdvertiseClientUrls = []url.URL{{Scheme: "http", Host: strings.TrimPrefix(other.options.Endpoints[0], "http://")}}
		}
	})
	st := openAt(t, members[0])
	ctx := within(t, 2*longEnough)
	for {
		_, err := st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put("/a", make([]byte, quota/16), 0)}})
		if errors.Is(err, ErrNoSpace) {
			break
		}
		if ctx.Err() != nil {
			t.Fatal(err)
		}
	}
	// An election on a busy machine can interrupt Reclaim, which is safe to repeat.
	reclaim := func(st *Store, members int) ([]Reclaimed, error) {
		for {
			done, err := st.Reclaim(ctx)
			if len(done) >= members && !errors.Is(err, ErrNoQuorum) || ctx.Err() != nil {
				return done, err
			}
		}
	}
	if done, err := reclaim(st, 2); len(done) != 2 || err == nil || !strings.Contains(err.Error(), "--etcd-endpoints") {
		t.Errorf("with a member out of reach: %+v, %v", done, err)
	}
	if _, err := other.Range(ctx, registry.RangeRequest{Key: "/a", Revision: first}); err != nil {
		t.Errorf("the other cluster's history: %v", err)
	}
	st = openAt(t, members[0], members[2])
	done, err := reclaim(st, 3)
	if len(done) != 3 || err != nil {
		t.Fatalf("%+v, %v", done, err)
	}
	for _, r := range done {
		if r.After > quota/4 || r.Quota != quota {
			t.Errorf("%+v", r)
		}
	}
	// The read brings the member in use up to date.
	if _, err := st.Range(ctx, registry.RangeRequest{Key: "/a"}); err != nil || health(t, st).NoSpace {
		t.Errorf("afterwards: %+v, %v", health(t, st), err)
	}
}
