package scenario

import (
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// ask sends a request of the player's own, which is not part of the transcript.
func ask[R kmsg.Response](broker Broker, request kmsg.Request) (response R, err error) {
	c := newClient("player", broker.Dial)
	defer c.close()
	if err := c.send(request); err != nil {
		return response, err
	}
	got, err := c.wait(patience)
	if err != nil {
		return response, err
	}
	if got.err != nil {
		return response, fmt.Errorf("%s: %w", kmsg.NameForKey(request.Key()), got.err)
	}
	return got.response.(R), nil
}

// awaitCoordinator waits until the broker has loaded all groups. The first
// FindCoordinator request makes it create the offsets topic.
func (p *player) awaitCoordinator() error {
	find := kmsg.NewPtrFindCoordinatorRequest()
	find.CoordinatorKey = p.names.own(defaultGroup)
	fetch := kmsg.NewPtrOffsetFetchRequest()
	fetch.Version, fetch.Group = 5, find.CoordinatorKey
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		found, findErr := ask[*kmsg.FindCoordinatorResponse](p.broker, find)
		fetched, fetchErr := ask[*kmsg.OffsetFetchResponse](p.broker, fetch)
		listed, listErr := ask[*kmsg.ListGroupsResponse](p.broker, kmsg.NewPtrListGroupsRequest())
		if err := errors.Join(findErr, fetchErr, listErr); err != nil {
			return err
		}
		if found.ErrorCode == 0 && fetched.ErrorCode == 0 && listed.ErrorCode == 0 {
			return nil
		}
	}
	return fmt.Errorf("no coordinator after %s", patience)
}

// createTopic makes a topic and waits until the coordinator knows it.
func (p *player) createTopic(word string, partitions int32) error {
	name, err := p.names.resolve(word)
	if err != nil {
		return err
	}
	create := kmsg.NewPtrCreateTopicsRequest()
	create.Version = 2
	topic := kmsg.NewCreateTopicsRequestTopic()
	topic.Topic, topic.NumPartitions, topic.ReplicationFactor = name, partitions, 1
	create.Topics = append(create.Topics, topic)
	created, err := ask[*kmsg.CreateTopicsResponse](p.broker, create)
	if err != nil {
		return err
	}
	if code := created.Topics[0].ErrorCode; code != 0 {
		return fmt.Errorf("topic %s: %s", word, errorName(code))
	}
	describe := kmsg.NewPtrMetadataRequest()
	describe.Version = 12
	asked := kmsg.NewMetadataRequestTopic()
	asked.Topic = &name
	describe.Topics = append(describe.Topics, asked)
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		known, err := ask[*kmsg.MetadataResponse](p.broker, describe)
		if err != nil {
			return err
		}
		if len(known.Topics) == 1 && known.Topics[0].ErrorCode == 0 {
			if id, again := p.names.topics[word]; again {
				p.names.topics[word+".old"] = id
			}
			p.names.topics[word] = known.Topics[0].TopicID
			time.Sleep(spread)
			return nil
		}
	}
	return fmt.Errorf("topic %s is not there after %s", word, patience)
}
