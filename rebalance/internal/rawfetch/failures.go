package rawfetch

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/kafka/client"
)

// franz-go repeats most failed fetches without a word, and pauses only if all partitions of a fetch have
// failed. So the connections apply the rule of package retrylog to what they see.

// An outcomes judges the responses of all brokers. It is safe for concurrent use.
type outcomes struct {
	tracker *retrylog.Tracker

	mu       sync.Mutex
	names    map[[16]byte]string       // of topics, by id
	read     map[string]map[int32]bool // the partitions that the client has been given
	sessions map[string]fetchSession   // by the broker's address
}

// A fetchSession has the partitions that a broker is asked for. After the first fetch, requests and
// responses name only those that have changed.
type fetchSession map[partitionRef]*fetchPoint

// A partitionRef has either a topic's name or its id, depending on the version of Fetch.
type partitionRef struct {
	topic  string
	id     [16]byte
	number int32
}

type fetchPoint struct {
	offset   int64 // of the next fetch
	maxBytes int32 // likewise
	inAll    int32 // the limit of the whole response
	end      int64 // of what the client may read
	code     int16 // of the latest response
	filled   bool  // the latest response had batches
}

func newOutcomes(log *slog.Logger) *outcomes {
	return &outcomes{tracker: retrylog.NewTracker(log), names: map[[16]byte]string{}, read: map[string]map[int32]bool{}, sessions: map[string]fetchSession{}}
}

func fetching(topic string, number int32) retrylog.Subject {
	return retrylog.Partition("fetching", topic, number)
}
func findingLeaders(topic string) retrylog.Subject {
	return retrylog.Topic("finding the leaders of", topic)
}
func fetchingFrom(broker string) retrylog.Subject { return retrylog.Work("fetching from " + broker) }
func connectingTo(broker string) retrylog.Subject { return retrylog.Work("connecting to " + broker) }

// Add must be called before the client is given a partition.
func (l *Links) Add(topic string, number int32) {
	o := l.outcomes
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.read[topic] == nil {
		o.read[topic] = map[int32]bool{}
	}
	o.read[topic][number] = true
}

// Remove must be called when a partition is taken from the client.
func (l *Links) Remove(topic string, number int32) {
	o := l.outcomes
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.read[topic], number)
	o.tracker.Forget(fetching(topic, number))
	if len(o.read[topic]) == 0 {
		delete(o.read, topic)
		o.tracker.Forget(findingLeaders(topic))
	}
}

// Purge must be called when the client is told to forget a topic.
func (l *Links) Purge(topic string) {
	o := l.outcomes
	o.mu.Lock()
	defer o.mu.Unlock()
	for id, name := range o.names {
		if name == topic {
			delete(o.names, id)
		}
	}
}

// noteMetadata learns the ids of topics, and judges those that are read.
func (o *outcomes) noteMetadata(res *kmsg.MetadataResponse, now time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, t := range res.Topics {
		if t.Topic == nil {
			continue
		}
		if t.ErrorCode == 0 && t.TopicID != [16]byte{} {
			o.names[t.TopicID] = *t.Topic
		}
		read := o.read[*t.Topic]
		if len(read) == 0 {
			continue
		}
		err := kerr.ErrorForCode(t.ErrorCode)
		for _, p := range t.Partitions {
			if err == nil && p.Leader < 0 && read[p.Partition] {
				err = fmt.Errorf("partition %d: %w", p.Partition, kerr.LeaderNotAvailable)
			}
		}
		o.tracker.Note(findingLeaders(*t.Topic), err, now)
	}
}

// noteRequest follows the changes of a broker's fetch session.
func (o *outcomes) noteRequest(broker string, req *kmsg.FetchRequest) {
	o.mu.Lock()
	defer o.mu.Unlock()
	session := o.sessions[broker]
	if isFull := req.SessionEpoch <= 0; isFull || session == nil {
		session = fetchSession{}
		o.sessions[broker] = session
	}
	for _, t := range req.ForgottenTopics {
		for _, number := range t.Partitions {
			delete(session, partitionRef{t.Topic, t.TopicID, number})
		}
	}
	for _, t := range req.Topics {
		for _, p := range t.Partitions {
			ref := partitionRef{t.Topic, t.TopicID, p.Partition}
			if session[ref] == nil {
				session[ref] = &fetchPoint{}
			}
			session[ref].offset = p.FetchOffset
			session[ref].maxBytes = p.PartitionMaxBytes
		}
	}
	for _, at := range session {
		at.inAll = req.MaxBytes
	}
}

// noteResponse judges each partition of a broker's fetch session. It returns the pause before the
// next fetch.
func (o *outcomes) noteResponse(broker string, res *kmsg.FetchResponse, committed bool, now time.Time) (pause time.Duration) {
	if res.ErrorCode != 0 {
		return o.tracker.Fail(fetchingFrom(broker), kerr.ErrorForCode(res.ErrorCode), now)
	}
	o.tracker.Succeed(fetchingFrom(broker))
	o.mu.Lock()
	defer o.mu.Unlock()
	session := o.sessions[broker]
	size := session.apply(res, committed)
	for ref, at := range session {
		topic := ref.topic
		if topic == "" {
			topic = o.names[ref.id]
		}
		// A broker sends no batch that does not fit behind the others, and none at all while it throttles.
		fits := size == 0 || size < int(min(at.maxBytes, at.inAll-at.maxBytes))
		hadRoom := fits && res.ThrottleMillis == 0
		switch subject := fetching(topic, ref.number); {
		case !o.read[topic][ref.number]:
		case at.code == kerr.OffsetOutOfRange.Code, at.code == kerr.InvalidRecord.Code: // the consumer stops fetching
		case at.code != 0:
			pause = max(pause, o.tracker.Fail(subject, kerr.ErrorForCode(at.code), now))
		case at.filled || at.offset >= at.end:
			o.tracker.Succeed(subject)
		case hadRoom:
			pause = max(pause, o.tracker.Fail(subject, retrylog.ErrEmpty, now))
		}
		at.code = 0
		at.filled = false
	}
	if size > 0 {
		return 0 // the other partitions have work to do
	}
	return pause
}

// apply takes the partitions that a response names, and returns the size of their batches.
func (s fetchSession) apply(res *kmsg.FetchResponse, committed bool) (size int) {
	for _, t := range res.Topics {
		for i := range t.Partitions {
			p := &t.Partitions[i]
			size += len(p.RecordBatches)
			at := s[partitionRef{t.Topic, t.TopicID, p.Partition}]
			if at == nil {
				continue
			}
			at.code = p.ErrorCode
			first, _ := Cut(p.RecordBatches)
			at.filled = first != nil
			at.end = p.HighWatermark
			if committed {
				at.end = p.LastStableOffset
			}
		}
	}
	return size
}

// noteUnanswered judges a fetch that has ended with err after it has waited so long. The client ends
// its own fetches by closing their connections, or by an early deadline.
func (o *outcomes) noteUnanswered(broker string, err error, waited time.Duration, now time.Time) {
	cancelled := errors.Is(err, os.ErrDeadlineExceeded) && waited < client.RetryLimit
	if !cancelled && !errors.Is(err, net.ErrClosed) {
		o.tracker.Fail(fetchingFrom(broker), err, now)
	}
}

// noteDeparture ends the failures of a broker that is no longer registered. Its partitions then have no leader.
func (o *outcomes) noteDeparture(broker string) {
	o.tracker.Forget(connectingTo(broker))
	o.tracker.Forget(fetchingFrom(broker))
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.sessions, broker)
}
