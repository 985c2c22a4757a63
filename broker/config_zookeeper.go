package broker

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"

	"github.com/muster-io/muster/internal/oldzk"
)

const (
	defaultZooKeeperPort = 2181
	// zooKeeperTxnOps fits the multi of 1,000 deletes that zkCli's deleteall sends.
	zooKeeperTxnOps = 4096
)

// checkZooKeeper validates the address and the networks of the ZooKeeper port.
func (c *Config) checkZooKeeper() error {
	if c.ZooKeeperListen == "" {
		return nil
	}
	host, _, err := parseAddress(c.ZooKeeperListen, defaultZooKeeperPort)
	if err != nil {
		return fmt.Errorf("--zookeeper-listen: %w", err)
	}
	if strings.Trim(host, "0123456789") == "" {
		return fmt.Errorf("--zookeeper-listen %s: want HOST:PORT, such as 127.0.0.1:%d", c.ZooKeeperListen, defaultZooKeeperPort)
	}
	for _, network := range c.ZooKeeperAllow {
		if !network.IsValid() {
			return errors.New("--zookeeper-allow has an invalid network")
		}
	}
	if ip, _ := netip.ParseAddr(host); len(c.ZooKeeperAllow) == 0 && !ip.IsLoopback() && !strings.EqualFold(host, "localhost") {
		return fmt.Errorf("--zookeeper-listen %s is not a loopback address, and ZooKeeper clients need no password: "+
			"name their networks, as in --zookeeper-allow 10.1.0.0/16,10.2.0.7, or listen on 127.0.0.1", c.ZooKeeperListen)
	}
	return nil
}

func (c *Config) checkZooKeeperFrom() error {
	if c.ZooKeeperFrom == "" {
		return nil
	}
	if len(c.Kafka) == 0 {
		return errors.New("--zookeeper-from needs --kafka HOST:PORT, because the offsets in ZooKeeper are those of Kafka's logs")
	}
	if _, _, err := oldzk.ParseAddress(c.ZooKeeperFrom); err != nil {
		return fmt.Errorf("--zookeeper-from: %w", err)
	}
	return nil
}

// maxTxnOps returns etcd's limit of operations in a transaction, or 0 for its default.
func (c *Config) maxTxnOps() int {
	if c.ZooKeeperListen == "" || len(c.Etcd.Endpoints) > 0 {
		return 0
	}
	return zooKeeperTxnOps
}
