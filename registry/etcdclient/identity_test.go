package etcdclient

import (
	"testing"
	"time"

	"github.com/muster-io/muster/registry"
)

func TestFailoverFollowsOnlyALaterStateOfItsRegistry(t *testing.T) {
	const early, recovered = 100, 100 + registry.RevisionGap
	for _, c := range []struct {
		name            string
		known, found    lineage
		cluster, member uint64
		turns           bool
	}{
		{"a restore with other nodes", lineage{"r", early}, lineage{"r", recovered}, 2, 9, true},
		{"a restore after a node was replaced", lineage{"r", early}, lineage{"r", recovered}, 1, 9, true},
		{"a member that lags", lineage{"r", early}, lineage{"r", 1}, 1, 2, true},
		{"another registry", lineage{"r", early}, lineage{"s", recovered}, 2, 2, false},
		{"an etcd without a registry", lineage{"", early}, lineage{"", recovered}, 2, 2, false},
		{"a survivor with another id", lineage{"r", recovered}, lineage{"r", early}, 2, 2, false},
		{"a survivor with the same id", lineage{"r", recovered}, lineage{"r", early}, 1, 2, false},
	} {
		members := []member{{1, []string{"http://a"}}, {2, []string{"http://b"}}}
		f := newFailover(0, []string{"http://a"}, &answer{endpoint: "http://a", cluster: 1, member: 1, members: members})
		f.lineage = c.known
		f.step(0, failoverInput{broken: "http://a"})
		use := ""
		for now := time.Duration(0); now < time.Minute && use == ""; now += time.Second {
			// The connection may be older than a restore of that member.
			a := &answer{endpoint: "http://b", cluster: c.cluster, member: c.member, members: members, lineage: lineage{revision: early}}
			if f.suspects[a.endpoint] {
				a.lineage = c.found
			}
			use = f.step(now, failoverInput{answer: a}).use
		}
		if (use != "") != c.turns || c.turns && f.cluster != c.cluster {
			t.Errorf("%s: it turns to %q, of cluster %d; %s", c.name, use, f.cluster, f.why())
		}
	}
}
