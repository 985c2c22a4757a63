package scenario

import (
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// ask sends a request of the player's own, which is not part of the transcript.
func ask[R kmsg.Response](broker Broker, addr string, request kmsg.Request) (response R, err error) {
	c := newClient("player", broker.connect)
	c.addr = addr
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

// awaitCoordinator finds the coordinator of the scenario's groups.
func (p *player) awaitCoordinator() (err error) {
	p.txnHome = ""
	p.home, err = p.coordinator(defaultGroup)
	return err
}

// coordinator returns the broker of a group or transactional id, once that has loaded its
// state. The first FindCoordinator request makes it create the offsets topic.
func (p *player) coordinator(word string) (addr string, err error) {
	name := p.names.own(word)
	find := &kmsg.FindCoordinatorRequest{Version: 1, CoordinatorKey: name}
	var probe kmsg.Request = &kmsg.OffsetFetchRequest{Version: 5, Group: name}
	if strings.HasPrefix(word, defaultTransactionalID) {
		find.CoordinatorType, probe = 1, &kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{name}}
	}
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		found, err := ask[*kmsg.FindCoordinatorResponse](p.broker, seed, find)
		if err != nil {
			return "", err
		}
		if found.ErrorCode != 0 {
			continue
		}
		addr = address(found.Host, found.Port)
		probed, probeErr := ask[kmsg.Response](p.broker, addr, probe)
		listed, listErr := ask[*kmsg.ListGroupsResponse](p.broker, addr, kmsg.NewPtrListGroupsRequest())
		if err := errors.Join(probeErr, listErr); err != nil {
			return "", err
		}
		loading := hasError(reflect.ValueOf(probed), kerr.CoordinatorNotAvailable.Code, kerr.CoordinatorLoadInProgress.Code, kerr.NotCoordinator.Code)
		if !loading && listed.ErrorCode == 0 {
			return addr, nil
		}
	}
	return "", fmt.Errorf("%s has no coordinator after %s", word, patience)
}

// freshWord finds the names that only one run uses.
var freshWord = regexp.MustCompile(`\$\w+`)

// findHomes chooses names so that one broker of a cluster coordinates all groups in text, and one
// all transactional ids. A request may then name several. It takes topics for groups, which is harmless.
func (p *player) findHomes(text string) error {
	if p.broker.DialPeer == nil {
		return nil
	}
	homes := map[string]string{}
	for _, word := range freshWord.FindAllString(text, -1) {
		home, err := p.home, error(nil)
		if strings.HasPrefix(word, defaultTransactionalID) {
			home, err = p.transactionHome()
		}
		for err == nil && homes[word] != home {
			homes[word], err = p.coordinator(word)
			if homes[word] != home {
				p.names.tries[word]++
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// createTopic makes a topic and waits until the coordinator knows it.
func (p *player) createTopic(word string, partitions int32, settings []string) error {
	name, err := p.names.resolve(word)
	if err != nil {
		return err
	}
	create := kmsg.NewPtrCreateTopicsRequest()
	create.Version = 2
	topic := kmsg.NewCreateTopicsRequestTopic()
	topic.Topic, topic.NumPartitions, topic.ReplicationFactor = name, partitions, 1
	for _, setting := range settings {
		key, value, _ := strings.Cut(setting, "=")
		topic.Configs = append(topic.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: key, Value: &value})
	}
	create.Topics = append(create.Topics, topic)
	created, err := ask[*kmsg.CreateTopicsResponse](p.broker, seed, create)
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
		known, err := ask[*kmsg.MetadataResponse](p.broker, p.home, describe)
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

// setGroup changes settings of the group $g, and waits until all brokers know them.
func (p *player) setGroup(settings []string) error {
	var configs string
	for _, setting := range settings {
		name, value, _ := strings.Cut(setting, "=")
		configs += fmt.Sprintf("{Name=%s Value=%s}", name, value)
	}
	defer time.Sleep(spread)
	return p.prepare("IncrementalAlterConfigs v1 Resources=[{ResourceType=32 ResourceName=$g Configs=[" + configs + "]}]")
}

// produce appends batches with the given numbers of records to a partition.
func (p *player) produce(topic string, partition int32, sizes []string) error {
	for _, size := range sizes {
		n, err := strconv.ParseUint(size, 10, 16)
		if err != nil {
			return err
		}
		const request = "Produce v12 Topics=[{Topic=%s Partitions=[{Partition=%d Records=plain{%s}}]}]"
		if err := p.prepare(fmt.Sprintf(request, topic, partition, strings.Repeat("x ", int(n)))); err != nil {
			return err
		}
	}
	return nil
}

// prepare sends a request for one resource or partition, which must succeed and is not part of the transcript.
func (p *player) prepare(text string) error {
	request, err := p.parse(p.client("player"), text)
	if err != nil {
		return err
	}
	addr, err := p.route(request)
	if err != nil {
		return err
	}
	response, err := ask[kmsg.Response](p.broker, addr, request)
	if err != nil {
		return err
	}
	if shown := p.names.render(response); !strings.Contains(shown, "{NONE ") {
		return fmt.Errorf("%s: %s", text, shown)
	}
	return nil
}
