package broker_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/registrytest"
)

// A program embeds a daemon. This one uses an existing etcd. Without Etcd it would run its own, at
// EtcdListenClient and EtcdListenPeer.
func ExampleStart() {
	ctx := context.Background()
	store, err := registrytest.Open(ctx)
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()
	dir, err := os.MkdirTemp("", "muster")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	cfg := broker.DefaultConfig()
	cfg.DataDir = dir
	cfg.Listen = "127.0.0.1:0" // Kafka clients connect to d.Address()
	cfg.Etcd.Endpoints = []string{store.Endpoint}
	d, err := broker.Start(ctx, cfg)
	if err != nil {
		log.Fatal(err)
	}
	defer d.Close() // a service would first wait for a signal, or for d.Failed()

	brokers, _, err := registry.LiveBrokers(ctx, store, "")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("broker 1 is at", brokers[1].Host)
	// Output: broker 1 is at 127.0.0.1
}
