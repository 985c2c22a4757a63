package etcdclient

import (
	"net/url"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/server/v3/embed"

	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

func TestQuorumReachesMembersByTheGivenEndpoints(t *testing.T) {
	t.Parallel()
	members := etcdtest.StartCluster(t, 3, func(c *embed.Config) {
		c.AdvertiseClientUrls = []url.URL{{Scheme: "http", Host: strings.TrimPrefix(deadEndpoint(), "http://")}}
	})
	st := openAt(t, members...)
	wait.Until(t, "all members answer", func() bool {
		q, err := st.Quorum(within(t, longEnough))
		return err == nil && !slices.ContainsFunc(q.Members, func(m registry.QuorumMember) bool { return m.Committed < 0 })
	})
}
