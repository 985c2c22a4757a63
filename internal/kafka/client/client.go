// Package client is the client of a group coordinator.
//
// [Commit], [Fetch] and [FetchAll] each build one request and read its response. They
// never retry. They send through one of three transports:
//
//   - [Open] returns a franz-go client. It serves any number of groups, negotiates
//     versions with any Kafka broker, and resends a request whose connection failed.
//   - A [Channel] serves one group and sends each request at most once. Consumers use it,
//     because their fenced commits must stay in order.
//   - A [Cluster] serves the tools. It routes around brokers that do not answer, and
//     speaks to Kafka from 0.8.2 on.
//
// Tagged fields of commits and fetches pass through unread. Package offsets defines them.
package client

import (
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// Version is the newest version of OffsetCommit and OffsetFetch with topic names. Later
// versions use topic IDs, which cannot be resolved once a topic is deleted.
const Version = 9

const (
	// RetryLimit bounds the wait for a broker that is down or silent.
	RetryLimit = 15 * time.Second
	// notReadyLimit bounds the wait for a coordinator that says it is not ready. A busy cluster may
	// take that long to create or load the offsets topic.
	notReadyLimit = time.Minute
	retryInterval = 100 * time.Millisecond
)

// Open returns a client of the cluster at seeds (host:port). It connects on first use.
func Open(seeds []string, opts ...kgo.Opt) (*kgo.Client, error) {
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(kmsg.OffsetCommit.Int16(), Version)
	versions.SetMaxKeyVersion(kmsg.OffsetFetch.Int16(), Version)
	client, err := kgo.NewClient(append(opts, kgo.SeedBrokers(seeds...), kgo.MaxVersions(versions))...)
	if err != nil {
		return nil, fmt.Errorf("client of brokers %v: %w", seeds, err)
	}
	return client, nil
}
