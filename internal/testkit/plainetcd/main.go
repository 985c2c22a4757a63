// Command plainetcd runs one member of etcd with etcd's defaults. It stands for an external etcd in the
// benchmarks, because Debian's etcd is too old for Muster. It prints "ready" when it serves.
//
//	plainetcd NAME DIR CLIENT-ADDRESS PEER-ADDRESS INITIAL-CLUSTER
package main

import (
	"fmt"
	"log"
	"net/url"
	"os"

	"go.etcd.io/etcd/server/v3/embed"
)

func main() {
	if len(os.Args) != 6 {
		log.Fatal("usage: plainetcd NAME DIR CLIENT-ADDRESS PEER-ADDRESS INITIAL-CLUSTER")
	}
	cfg := embed.NewConfig()
	cfg.Name, cfg.Dir, cfg.InitialCluster = os.Args[1], os.Args[2], os.Args[5]
	cfg.ListenClientUrls = []url.URL{{Scheme: "http", Host: os.Args[3]}}
	cfg.ListenPeerUrls = []url.URL{{Scheme: "http", Host: os.Args[4]}}
	cfg.AdvertiseClientUrls, cfg.AdvertisePeerUrls = cfg.ListenClientUrls, cfg.ListenPeerUrls
	cfg.LogLevel = "error"
	e, err := embed.StartEtcd(cfg)
	if err != nil {
		log.Fatal(err)
	}
	<-e.Server.ReadyNotify()
	fmt.Println("ready")
	log.Fatal(<-e.Err())
}
