// Package client connects to brokers, and sends requests to group coordinators.
//
// [Seeds] finds the brokers in the registry. A [Dialer] is the only way to reach them.
//
// [Commit], [Fetch] and [FetchAll] each build one request and read its response. They
// never retry. They send through one of three transports:
//
//   - [Dialer.NewClient] returns a franz-go client. It serves any number of groups,
//     negotiates versions with any Kafka broker, and resends a request whose connection failed.
//   - A [Channel] serves one group and sends each request at most once. Consumers use it,
//     because their fenced commits must stay in order.
//   - A [Cluster] serves the tools. It routes around brokers that do not answer, and
//     speaks to Kafka from 0.8.2 on.
//
// Tagged fields of commits and fetches pass through unread. Package offsets defines them.
package client

import "time"

// Version is the newest version of OffsetCommit and OffsetFetch with topic names. Later
// versions use topic IDs, which cannot be resolved once a topic is deleted.
const Version = 9

// StopAdvice ends the refusal of a change for which a group must have no Kafka clients. An operator
// who has just killed them has nothing left to stop.
const StopAdvice = "stop them first, or wait if they have stopped: a client that has not left stays a member until its session times out, usually after 45 s"

const (
	// RetryLimit bounds the wait for a broker that is down or silent.
	RetryLimit = 15 * time.Second
	// notReadyLimit bounds the wait for a coordinator that says it is not ready. A busy cluster may
	// take that long to create or load the offsets topic.
	notReadyLimit = time.Minute
	retryInterval = 100 * time.Millisecond
)
