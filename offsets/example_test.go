package offsets_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// A program owns one partition, finds where to start, and commits its progress.
func Example() {
	ctx := context.Background()
	store := memory.New() // etcdclient.Open in a real program
	var root registry.Root
	stored, err := offsets.NewManual(offsets.InRegistry, offsets.TopicOptions{
		Store: store, Root: root, Group: "export", Member: "node-a",
	})
	if err != nil {
		log.Fatal(err)
	}
	defer stored.Close()

	session, err := registry.OpenSession(ctx, store, registry.SessionOptions{TTL: time.Minute})
	if err != nil {
		log.Fatal(err)
	}
	defer session.Close(ctx)
	p := registry.Partition{Topic: "orders", Home: 1, Number: 0} // see registry.TopicRecord.List
	owner, err := registry.Own(ctx, session, root.Group("export").Owner(p), []byte("node-a-0"))
	if err != nil {
		log.Fatal(err)
	}
	claim := offsets.Claim{Partition: p, Token: owner.Token}

	start, err := stored.Resume(ctx, claim)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("nothing committed:", start[p] == offsets.None)

	// Records 0 to 41 are finished.
	fmt.Println(stored.Commit(ctx, map[offsets.Claim]int64{claim: 42})[p])

	// A commit after the end of the ownership changes nothing.
	if err := owner.Release(ctx); err != nil {
		log.Fatal(err)
	}
	fmt.Println(stored.Commit(ctx, map[offsets.Claim]int64{claim: 50})[p])
	// Output:
	// nothing committed: true
	// <nil>
	// commit orders:0: another owner has the partition
}
