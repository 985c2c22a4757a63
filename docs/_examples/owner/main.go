// Owner waits until it owns a key, and then makes a fenced write.
package main

import (
	"context"
	"log"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

func main() {
	ctx := context.Background()
	store, err := etcdclient.Open(ctx, etcdclient.Options{Endpoints: []string{"http://127.0.0.1:2379"}})
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()
	session, err := registry.OpenSession(ctx, store, registry.SessionOptions{})
	if err != nil {
		log.Fatal(err)
	}
	defer session.Close(ctx) // frees the key

	log.Println("waiting for /jobs/nightly to be free")
	o, err := registry.Own(ctx, session, "/jobs/nightly", []byte("node-a"))
	if err != nil {
		log.Fatal(err)
	}
	// This write succeeds only while o still owns the key.
	res, err := store.Txn(ctx, registry.Txn{
		If:   []registry.Cond{o.Fence()},
		Then: []registry.Op{registry.Put("/jobs/state", []byte("done"), 0)},
	})
	if err != nil {
		log.Fatal(err)
	}
	log.Println("written:", res.Succeeded)
}
