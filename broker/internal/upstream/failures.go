package upstream

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
)

// versionsInterval is the time between two questions for the request versions of the brokers.
const versionsInterval = 10 * time.Second

// NoteAttempt notes the outcome of work that is tried again if it fails. While Kafka is down, Up has
// the one cause of all failures, so none counts.
func (c *Cluster) NoteAttempt(s retrylog.Subject, err error) {
	switch {
	case err == nil:
		c.failures.Succeed(s)
	case c.Up() != nil:
		c.failures.Forget(s)
	default:
		c.failures.Fail(s, err, time.Now())
	}
}

// Failures describes all that cannot work or keeps failing. It does not block.
func (c *Cluster) Failures() (list []string) {
	if lack := c.LackingVersions(); lack != "" {
		list = append(list, lack)
	}
	for _, f := range c.failures.Lasting(time.Now()) {
		list = append(list, f.String())
	}
	return list
}

// LackingVersions names a broker that does not serve all that the daemon needs, and those requests.
// It returns "" if no such broker is known.
func (c *Cluster) LackingVersions() string {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.lacking) == 0 {
		return ""
	}
	address := slices.Min(slices.Collect(maps.Keys(c.lacking)))
	return fmt.Sprintf("%s: %s", kafkaAt(address), c.lacking[address])
}

// checkVersions asks each live broker for its request versions, and logs what has changed. A broker
// that does not answer in time keeps its last verdict.
func (c *Cluster) checkVersions(ctx context.Context, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	routes := c.Routes()
	var asking sync.WaitGroup
	for _, address := range routes.Brokers {
		asking.Go(func() {
			req := kmsg.NewPtrApiVersionsRequest()
			req.ClientSoftwareName, req.ClientSoftwareVersion = "muster", "1"
			got, err := c.probe.sendTo(ctx, address, req)
			if resp, _ := got.(*kmsg.ApiVersionsResponse); err == nil && resp.ErrorCode == 0 {
				c.noteVersions(address, resp.ApiKeys)
			}
		})
	}
	asking.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	maps.DeleteFunc(c.lacking, func(address, _ string) bool { return !routes.hasAddress(address) })
}

func (c *Cluster) noteVersions(address string, served []kmsg.ApiVersionsResponseApiKey) {
	err := upstreaminfo.CheckVersions(func(key kmsg.Key, version int16) bool {
		return slices.ContainsFunc(served, func(k kmsg.ApiVersionsResponseApiKey) bool { return k.ApiKey == key.Int16() && k.MaxVersion >= version })
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	switch before := c.lacking[address]; {
	case err != nil && err.Error() != before:
		c.lacking[address] = err.Error()
		c.opts.Logger.Error("the daemon cannot fully use a broker of Kafka, and serves what it can", "address", address, "error", err)
	case err == nil && before != "":
		delete(c.lacking, address)
		c.opts.Logger.Info("a broker of Kafka now has the request versions that the daemon needs", "address", address)
	}
}

// noteLookup notes the outcome of a request for offsets. Clients repeat those, and no consumer starts without them.
func (c *Cluster) noteLookup(ctx context.Context, shard kgo.ResponseShard) {
	if errors.Is(ctx.Err(), context.Canceled) {
		return
	}
	note := func(s retrylog.Subject, err error) { c.NoteAttempt(s.Relayed(), failureOfKafka(err)) }
	ofLog := func(topic string, number int32) retrylog.Subject {
		return retrylog.Partition("looking up offsets in", topic, number)
	}
	noteGroup := func(name string, err error) {
		note(retrylog.Group("fetching the offsets of", name), c.ExplainCoordinator(name, err))
	}
	answer := any(shard.Resp)
	if shard.Err != nil {
		answer = shard.Req
	}
	switch a := answer.(type) {
	case *kmsg.ListOffsetsRequest:
		for _, t := range a.Topics {
			for _, p := range t.Partitions {
				note(ofLog(t.Topic, p.Partition), shard.Err)
			}
		}
	case *kmsg.ListOffsetsResponse:
		for _, t := range a.Topics {
			for _, p := range t.Partitions {
				note(ofLog(t.Topic, p.Partition), kerr.ErrorForCode(p.ErrorCode))
			}
		}
	case *kmsg.OffsetFetchRequest:
		for _, g := range a.Groups {
			noteGroup(g.Group, shard.Err)
		}
	case *kmsg.OffsetFetchResponse:
		for _, g := range a.Groups {
			noteGroup(g.Group, kerr.ErrorForCode(g.ErrorCode))
		}
	}
}

// failureOfKafka returns nil if err is Kafka's right answer to a request, such as one for an unknown topic.
// It does so for a missing leader too, which is a problem of its own.
func failureOfKafka(err error) error {
	code, answered := errors.AsType[*kerr.Error](err)
	if answered && !slices.Contains([]*kerr.Error{kerr.UnknownServerError, kerr.KafkaStorageError, kerr.RequestTimedOut, kerr.CoordinatorLoadInProgress}, code) {
		return nil
	}
	return err
}
