package assignor_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/kafka/assignor"
)

// BenchmarkChange assigns 100,000 partitions after one member has joined or left 10,000.
// bench/figures reads its results.
func BenchmarkChange(b *testing.B) {
	const size, partitions = 10_000, 100_000
	for _, name := range []string{assignor.Uniform, assignor.Range} {
		for _, topics := range []int{1, 100} {
			g := &group{rand: rand.New(rand.NewPCG(1, 1))}
			all := map[string]int32{}
			for t := range topics {
				g.create(fmt.Sprint("topic-", t), partitions/topics)
				all[fmt.Sprint("topic-", t)] = 1
			}
			for range size {
				g.join(all, nil)
			}
			g.scatter()
			g.adopt(assignor.Assign(name, g.members, g.topics))
			// With range, a change at the front moves the most.
			left := slices.Clone(g.members[1:])
			g.insert(assignor.Member{ID: strings.Repeat("-", 22), Topics: all})
			run := func(change string, members []assignor.Member) {
				b.Run(fmt.Sprintf("%s/topics=%d/%s", name, topics, change), func(b *testing.B) {
					b.ReportAllocs()
					for b.Loop() {
						assignor.Assign(name, members, g.topics)
					}
				})
			}
			run("join", g.members)
			run("leave", left)
		}
	}
}
