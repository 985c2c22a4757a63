package doctor_test

import (
	"context"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

type fixedEtcd struct {
	members int
	health  etcdclient.Health
}

func (e fixedEtcd) Members(context.Context) (int, error) { return e.members, nil }

func (e fixedEtcd) Health(context.Context, registry.Root) (etcdclient.Health, error) {
	return e.health, nil
}

func (fixedEtcd) CheckLimits(context.Context, registry.Root) error { return nil }

func TestEtcdFindings(t *testing.T) {
	for _, c := range []struct {
		health  etcdclient.Health
		want    string
		healthy bool
	}{
		{etcdclient.Health{Size: 10 << 20, Quota: 100 << 20, Version: "3.7.3"}, "", true},
		{etcdclient.Health{NoSpace: true}, "etcd-full /", false},
		{etcdclient.Health{Corrupt: true}, "etcd-corrupt /", false},
		{etcdclient.Health{Size: 90 << 20, Quota: 100 << 20}, "etcd-filling-up /", false},
		{etcdclient.Health{Uncompacted: true}, "etcd-filling-up /", false},
		{etcdclient.Health{Size: 2 << 30, Quota: 8 << 30}, "", true},
		{etcdclient.Health{Size: 3 << 30, Quota: 8 << 30}, "etcd-large /", false},
		{etcdclient.Health{Version: "3.5.16"}, "etcd-outdated /", true},
	} {
		bubble.Test(t, func(t *testing.T) {
			w := newWorld(t)
			d := w.doctor()
			d.Etcd = fixedEtcd{health: c.health}
			if r := w.examine(d); strings.Join(found(r), ", ") != c.want || r.Healthy != c.healthy {
				t.Errorf("%+v: found %q, healthy %v", c.health, found(r), r.Healthy)
			}
		})
	}
}

func TestMisspelledRootIsFound(t *testing.T) {
	for other, root := range map[registry.Root]registry.Root{"/": "", "/a/b/": "/a/b", "a/b": "/a/b", "/a//b": "/a/b", "/c/": "/c/"} {
		bubble.Test(t, func(t *testing.T) {
			w := newWorld(t)
			if _, err := w.st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(other.Topic("t"), nil, 0)}}); err != nil {
				t.Fatal(err)
			}
			d := w.doctor()
			d.Root, d.Etcd = root, fixedEtcd{health: etcdclient.Health{Open: true}}
			if r := w.examine(d); !strings.Contains(strings.Join(found(r), ", "), "root-misspelled /") || r.Healthy {
				t.Errorf("keys under %q: found %q, healthy %v", other, found(r), r.Healthy)
			}
		})
	}
}
