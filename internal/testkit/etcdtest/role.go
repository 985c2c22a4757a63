package etcdtest

import (
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"

	"github.com/muster-io/muster/registry"
)

// StartWithRole starts an etcd with the users root and worker, whose passwords are their names. The
// latter has the role "limited", which may read and write the keys with the prefix "/".
func StartWithRole(t testing.TB) string {
	t.Helper()
	endpoint := Start(t, func(c *embed.Config) { c.BcryptCost = 4 }) // the least cost
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, Logger: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	must := func(_ any, err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx := t.Context()
	must(c.UserAdd(ctx, "root", "root"))
	must(c.UserGrantRole(ctx, "root", "root"))
	must(c.RoleAdd(ctx, "limited"))
	must(c.RoleGrantPermission(ctx, "limited", "/", registry.PrefixEnd("/"), clientv3.PermissionType(clientv3.PermReadWrite)))
	must(c.UserAdd(ctx, "worker", "worker"))
	must(c.UserGrantRole(ctx, "worker", "limited"))
	must(c.AuthEnable(ctx))
	return endpoint
}
