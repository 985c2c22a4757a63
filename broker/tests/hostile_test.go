//go:build integration

package tests

import (
	"encoding/binary"
	"io"
	"math/rand/v2"
	"net"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/anyreq"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/soak"
)

// A daemon bears thousands of requests that are damaged, absurd, or both, and serves the
// next ordinary client.
func TestDaemonBearsMutatedRequests(t *testing.T) {
	const frames, clients = 5000, 8
	d := daemontest.Start(t, config(t))
	k := newClient(t, d, kgo.AllowAutoTopicCreation(), kgo.DefaultProduceTopic("orders"))
	must(t, k.ProduceSync(t.Context(), kgo.StringRecord("before")).FirstErr())
	versions, err := kmsg.NewPtrApiVersionsRequest().RequestWith(t.Context(), k)
	must(t, err)
	var all [][2]int16
	for _, v := range versions.ApiKeys {
		for version := v.MinVersion; version <= v.MaxVersion; version++ {
			all = append(all, [2]int16{v.ApiKey, version})
		}
	}
	seed := soak.Seed(t)
	t.Logf("%d versions of requests", len(all))
	var before, after runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&before)
	var work sync.WaitGroup
	for client := range clients {
		work.Go(func() {
			s := shouter{t: t, address: d.Address()}
			defer s.hangUp()
			m := anyreq.Maker{Rand: rand.New(rand.NewPCG(seed, uint64(client))), Names: []string{"orders", "g", "1", "retention.ms", "new"}}
			for i := client; i < frames; i += clients {
				v := all[i%len(all)]
				s.shout(m.Mutate(anyreq.Frame(m.Request(v[0], v[1]), "hostile", int32(i)), 8))
			}
		})
	}
	work.Wait()
	runtime.GC()
	runtime.ReadMemStats(&after)
	if grown := int64(after.HeapAlloc) - int64(before.HeapAlloc); grown > 128<<20 {
		t.Errorf("%d MiB more are held than before", grown>>20)
	}
	next := newClient(t, d, kgo.AllowAutoTopicCreation(), kgo.DefaultProduceTopic("after"))
	must(t, next.ProduceSync(t.Context(), kgo.StringRecord("a")).FirstErr())
	reader := newClient(t, d, kgo.ConsumeTopics("after"), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()))
	if r := reader.PollFetches(t.Context()).Records(); len(r) != 1 || string(r[0].Value) != "a" {
		t.Errorf("read %v", r)
	}
}

// shouter sends frames, and hardly listens.
type shouter struct {
	t       *testing.T
	address string
	nc      net.Conn
}

func (s *shouter) shout(frame []byte) {
	if s.nc == nil {
		nc, err := net.Dial("tcp", s.address)
		if err != nil {
			s.t.Errorf("connect: %v", err)
			return
		}
		s.nc = nc
	}
	_, err := s.nc.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(frame))), frame...))
	if err == nil {
		_ = s.nc.SetReadDeadline(time.Now().Add(10 * time.Millisecond)) // some wait, on purpose
		var size [4]byte
		if _, err = io.ReadFull(s.nc, size[:]); err == nil {
			_, err = io.CopyN(io.Discard, s.nc, int64(binary.BigEndian.Uint32(size[:])))
		}
	}
	if err != nil {
		s.hangUp()
	}
}

func (s *shouter) hangUp() {
	if s.nc != nil {
		_ = s.nc.Close()
		s.nc = nil
	}
}
