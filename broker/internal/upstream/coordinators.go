package upstream

import (
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// A coordinator that cannot write to Kafka's offsets topic names no cause: it is "not available", or keeps
// its clients waiting. The metadata shows more. The daemon never asks for that topic by name, so a user
// that may not describe it causes no denial, and only gets a listing without it.

// findOffsetsTopic returns Kafka's own offsets topic from a listing of all topics, or nil.
func findOffsetsTopic(listing *kmsg.MetadataResponse) []Route {
	for i := range listing.Topics {
		if t := &listing.Topics[i]; t.Topic != nil && *t.Topic == registry.OffsetsTopic {
			return routesOf(t)
		}
	}
	return nil
}

// ExplainCoordinator adds the state of Kafka's offsets topic and brokers to err, if err says that the
// group's coordinator is unavailable or has not answered. It returns any other error unchanged.
func (c *Cluster) ExplainCoordinator(group string, err error) error {
	_, explained := errors.AsType[*coordinatorError](err)
	if explained || !lacksCoordinator(err) || c.Up() != nil {
		return err
	}
	c.mu.Lock()
	offsetsTopic := c.offsetsTopic
	c.mu.Unlock()
	return &coordinatorError{err, describeCoordinator(c.Routes(), offsetsTopic, group)}
}

func lacksCoordinator(err error) bool {
	code, _ := errors.AsType[*kerr.Error](err)
	codes := []*kerr.Error{kerr.CoordinatorNotAvailable, kerr.CoordinatorLoadInProgress, kerr.NotCoordinator, kerr.RequestTimedOut}
	return slices.Contains(codes, code) || client.TimedOut(err)
}

type coordinatorError struct {
	cause error
	state string
}

func (e *coordinatorError) Unwrap() error { return e.cause }

// Error leaves out which broker was asked, because that broker is usually sound.
func (e *coordinatorError) Error() string {
	answer := "does not answer in time"
	if code, ok := errors.AsType[*kerr.Error](e.cause); ok {
		answer = "is not available (" + code.Message + ")"
	}
	return "the group's coordinator in Kafka " + answer + ": " + e.state
}

// describeCoordinator tells what the metadata shows of the partition that stores a group, and of the brokers.
func describeCoordinator(routes *Routes, offsetsTopic []Route, group string) string {
	missing := missingBrokers(routes, offsetsTopic)
	brokers := "no broker is known to be down"
	switch {
	case len(missing) == 1:
		brokers = "Kafka's broker " + safetext.Ranges(missing) + " is down"
	case len(missing) > 1:
		brokers = "Kafka's brokers " + safetext.Ranges(missing) + " are down"
	}
	if len(offsetsTopic) == 0 {
		return brokers + "; the state of " + registry.OffsetsTopic + " is unknown, because Kafka has not created it, or does not show it to the daemons' user"
	}
	number := offsets.PartitionOf(group, int32(len(offsetsTopic)))
	route := offsetsTopic[number]
	state := fmt.Sprintf("has %d of %s in sync", len(route.ISR), safetext.Count(len(route.Replicas), "replica"))
	switch {
	case routes.Brokers[route.Leader] == "":
		state = "has no leader"
	case len(route.ISR) < len(route.Replicas):
		state += ", and takes no write if its min.insync.replicas is higher"
	default:
		state += fmt.Sprintf(" and the leader %d, so the cause is unknown", route.Leader)
	}
	return fmt.Sprintf("%s; partition %d of %s %s", brokers, number, registry.OffsetsTopic, state)
}

// missingBrokers returns the sorted ids of the brokers that have a replica and are not live.
func missingBrokers(routes *Routes, offsetsTopic []Route) (ids []int32) {
	add := func(partitions []Route) {
		for _, route := range partitions {
			for _, id := range route.Replicas {
				if routes.Brokers[id] == "" && !slices.Contains(ids, id) {
					ids = append(ids, id)
				}
			}
		}
	}
	add(offsetsTopic)
	for _, t := range routes.Topics {
		add(t.Partitions)
	}
	slices.Sort(ids)
	return ids
}
