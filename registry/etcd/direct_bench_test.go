package etcd

import (
	"fmt"
	"testing"

	"github.com/muster-io/muster/registry"
)

// BenchmarkBareWrites is the floor of the ZooKeeper port's writes from 16 connections, without its sockets and its tree.
// The port sends one transaction for all 16. Each write has four comparisons, and puts its znode and that znode's stat.
func BenchmarkBareWrites(b *testing.B) {
	const connections = 16
	server, err := StartServer(b.Context(), freePorts(b, b.TempDir()))
	if err != nil {
		b.Fatal(err)
	}
	defer server.Close()
	st := server.Direct(openAs(b, server.Endpoint, ""))
	var revision int64
	for b.Loop() {
		var t registry.Txn
		for n := range connections {
			for _, key := range []string{fmt.Sprint("/consumers/g/offsets/t/", n), fmt.Sprint("/stats/consumers/g/offsets/t/", n)} {
				t.If = append(t.If, registry.ModifiedAt(key, revision), registry.Absent(key+"/other"))
				t.Then = append(t.Then, registry.Put(key, []byte("1234567"), 0))
			}
		}
		res, err := st.Txn(b.Context(), t)
		if err != nil || !res.Succeeded {
			b.Fatalf("%+v, %v", res, err)
		}
		revision = res.Revision
	}
	b.ReportMetric(float64(connections*b.N)/b.Elapsed().Seconds(), "writes/s")
}
