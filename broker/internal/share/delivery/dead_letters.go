package delivery

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/registry"
)

const (
	// maxCopies and maxCopyBytes bound a batch of dead letters, unless it has only one.
	maxCopies    = 500
	maxCopyBytes = 512 << 10

	// maxCopiers bounds the batches that are decompressed at a time.
	maxCopiers = 2

	// settingOptIn is the topic setting by which a topic accepts dead letters. The daemon writes them,
	// so without it a group's settings would open any topic to that group.
	settingOptIn = "errors.deadletterqueue.group.enable"
)

// copyDeadLetters writes the records that the group has given up to its dead-letter topic, and then
// archives them. A crash in between repeats the copies. It returns when no record waits.
func (w *window) copyDeadLetters() {
	backoff := pause.Backoff{Min: 100 * time.Millisecond, Max: 5 * time.Second}
	for {
		settings := w.settings()
		letters := w.nextLetters(settings)
		if len(letters) == 0 {
			return
		}
		n, err := w.copyLetters(letters, settings)
		w.setProblem(err)
		if err != nil {
			backoff.Wait(w.ctx)
			continue
		}
		archive := func(m *share.Window, _ time.Time) (*share.Change, error) { return m.Copied(letters[:n]), nil }
		for w.step(archive)(w.ctx) != nil && backoff.Wait(w.ctx) {
		}
		backoff.Reset()
	}
}

func (w *window) nextLetters(settings *share.Settings) (letters []private.DeadLetter) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.machine != nil {
		letters = w.machine.Uncopied(maxCopies, settings)
	}
	w.copying = len(letters) > 0
	return letters
}

func (w *window) setProblem(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	work := fmt.Sprintf("copying the dead letters of partition %d of topic %v for", w.key.Number, w.key.Topic)
	subject := retrylog.Group(work, fmt.Sprintf("%.256s", w.key.Group))
	w.problem = ""
	if w.machine == nil {
		w.service.copies.Forget(subject)
		return
	}
	if err != nil {
		w.problem = err.Error()
	}
	w.service.copies.Note(subject, err, time.Now())
}

// copyLetters copies the first n of the letters, durably.
func (w *window) copyLetters(letters []private.DeadLetter, settings *share.Settings) (n int, err error) {
	if settings.DeadLetterTopic == "" { // the operator has removed the setting since
		return len(letters), nil
	}
	ctx, cancel := context.WithTimeout(w.ctx, attemptTimeout)
	defer cancel()
	topic, err := w.service.deadLetterTopic(ctx, settings.DeadLetterTopic, w.key.Topic)
	for withRecord := settings.CopyRecord; err == nil; {
		var batch []byte
		if batch, n, err = w.encodeLetters(ctx, letters, withRecord); batch != nil {
			err = w.service.produce(ctx, topic, w.key.Number%int32(len(topic.Partitions)), batch)
		}
		switch tooLarge := errors.Is(err, kerr.MessageTooLarge) || errors.Is(err, kerr.RecordListTooLarge); {
		case err == nil:
			return n, nil
		case tooLarge && n > 1:
			letters, err = letters[:n/2], nil
		case tooLarge && withRecord: // its headers still name the record
			w.service.warn("a record is too large for the dead-letter topic, which gets only its position", w.key.Group, "partition", w.key.Number, "offset", letters[0].Offset)
			letters, withRecord, err = letters[:1], false, nil
		}
	}
	return 0, fmt.Errorf("dead-letter topic %.249s: %w", settings.DeadLetterTopic, err)
}

// deadLetterTopic returns a topic that may take the dead letters of a source.
func (s *Service) deadLetterTopic(ctx context.Context, name string, source uuid.UUID) (api.Topic, error) {
	topic, _ := s.opts.Cluster.Snapshot().Topics.Get(name)
	switch {
	case !strings.HasPrefix(name, s.opts.DeadLetterPrefix):
		return topic, fmt.Errorf("its name does not begin with %q", s.opts.DeadLetterPrefix)
	case len(topic.Partitions) == 0:
		return topic, errors.New("it does not exist")
	case topic.Internal:
		return topic, errors.New("it is an internal topic")
	case topic.ID == source:
		return topic, errors.New("the records come from that topic, and would circle for ever")
	}
	res, err := s.opts.Store.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Get(s.opts.Root.TopicConfig(name))}})
	var own registry.TopicConfig
	if err == nil && len(res.Items[0].KVs) > 0 {
		own, err = registry.ParseTopicConfig(res.Items[0].KVs[0])
	}
	if err != nil {
		return topic, fmt.Errorf("read its settings: %w", err)
	}
	if value, _ := (registry.TopicConfigs{Topic: name, Own: own.Config}).Value(settingOptIn); value != "true" {
		return topic, fmt.Errorf("it does not set %s=true", settingOptIn)
	}
	return topic, nil
}

// produce appends a batch to a partition of any daemon, as a producer with acks=all does.
func (s *Service) produce(ctx context.Context, topic api.Topic, number int32, batch []byte) error {
	leader, err := s.leaderOf(topic, number)
	if err != nil {
		return err
	}
	if leader.ID == s.opts.BrokerID {
		log, err := s.logOf(share.Partition{Topic: topic.ID, Number: number})
		if err != nil {
			return err
		}
		at, err := log.Append(batch)
		if err != nil {
			return err
		}
		return log.AwaitHighWatermark(ctx, at.Next)
	}
	res, err := s.peers.Request(ctx, leader, &kmsg.ProduceRequest{Acks: -1, TimeoutMillis: int32(attemptTimeout.Milliseconds()),
		Topics: []kmsg.ProduceRequestTopic{{Topic: topic.Name, TopicID: topic.ID, Partitions: []kmsg.ProduceRequestTopicPartition{{Partition: number, Records: batch}}}}})
	if err != nil {
		return err
	}
	if topics := res.(*kmsg.ProduceResponse).Topics; len(topics) == 1 && len(topics[0].Partitions) == 1 {
		return remoteError(topics[0].Partitions[0].ErrorCode, topics[0].Partitions[0].ErrorMessage)
	}
	return errIncomplete
}
