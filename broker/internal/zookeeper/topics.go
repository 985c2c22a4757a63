package zookeeper

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/registry"
)

// Frameworks such as Samza and Spring check and create their own topics with Kafka's AdminUtils. That
// writes /config/topics/T, and then creates /brokers/topics/T with the replicas. The port stores neither
// write. It keeps the first with the connection, and turns the second into a request to create the topic.

// Limits of the settings that wait for their topics on one connection.
const (
	maxNewTopics     = 16
	maxSettingsBytes = 16 << 10
)

// A NewTopic is what a client has asked for.
type NewTopic struct {
	Name                          string
	Partitions, ReplicationFactor int32
	Settings                      map[string]string
}

// topicBelow returns the topic whose node below a directory is at path, or "".
func topicBelow(dir, path string) string {
	if name, ok := strings.CutPrefix(path, dir); ok && registry.ValidateTopicName(name) == nil {
		return name
	}
	return ""
}

// writeTopic handles o if it is one of those two writes.
func (c *conn) writeTopic(o operation) (handled bool, err error) {
	r, t := c.replica, c.replica.tree
	configured, created := topicBelow(t.root.TopicConfigs(), o.wirePath), topicBelow(t.root.Topics(), o.wirePath)
	creates := o.op.creates() && o.mode == modePersistent
	name := created
	if configured != "" {
		name = configured
	}
	if r.opts.CreateTopic == nil || name == "" || !creates && (configured == "" || o.op != opSetData) {
		return false, nil
	}
	r.mu.Lock()
	exists := t.znode(t.root.Topic(name)).exists
	r.mu.Unlock()
	switch {
	case exists && configured != "":
		return true, errNoAuth.because("change the settings of a topic with muster topics alter")
	case exists:
		return false, nil
	case !c.rights.Grants(c.client, access.Create, access.Cluster()) && !c.rights.Authorize(c.client, access.Create, access.Topic(name)):
		return true, errNoAuth // the Authorizer logs it
	case configured != "":
		return true, c.keepSettings(name, o.data)
	}
	return true, c.createTopic(name, o.data)
}

func (c *conn) keepSettings(topic string, data []byte) error {
	var config registry.TopicConfig
	_, replaces := c.newTopics[topic]
	switch {
	case len(data) > maxSettingsBytes:
		return errBadArguments.because("the settings of a topic have at most %d bytes", maxSettingsBytes)
	case json.Unmarshal(data, &config) != nil || config.Version != 1:
		return errBadArguments.because(`want settings such as {"version":1,"config":{"cleanup.policy":"compact"}}`)
	case len(c.newTopics) == maxNewTopics && !replaces:
		return errBadArguments.because("the client has written the settings of %d topics without creating them", maxNewTopics)
	case c.newTopics == nil:
		c.newTopics = map[string]map[string]string{}
	}
	c.newTopics[topic] = config.Config
	return nil
}

func (c *conn) createTopic(name string, data []byte) error {
	settings, written := c.newTopics[name]
	if !written {
		// They may have gone with an earlier connection. A topic that is not compacted would lose the client's state.
		return errNoAuth.because("write the topic's node below /config/topics first, on the same connection")
	}
	delete(c.newTopics, name)
	var layout struct{ Partitions map[int32][]int32 }
	err := json.Unmarshal(data, &layout)
	// The replicas that a client has chosen are daemons, so only their number counts.
	topic := NewTopic{Name: name, Partitions: int32(len(layout.Partitions)), ReplicationFactor: int32(len(layout.Partitions[0])), Settings: settings}
	valid := err == nil && topic.ReplicationFactor > 0
	for n := range topic.Partitions {
		valid = valid && len(layout.Partitions[n]) == int(topic.ReplicationFactor)
	}
	if !valid {
		return errBadArguments.because("want partitions that are numbered from 0, each with the same number of replicas")
	}
	err = c.askCoordinator(func(ctx context.Context) error { return c.replica.opts.CreateTopic(ctx, topic) })
	if errors.Is(err, kerr.TopicAlreadyExists) {
		err = errNodeExists
	} else if err != nil {
		return errSystem.because("create topic %s: %v", name, err)
	}
	if errSync := c.call(c.replica.catchUp); errSync != nil {
		return errSync
	}
	return err
}

func (t *tree) isKafkaTopic(name string) bool {
	state := t.nodes[t.root.PartitionState(name, 0)]
	return state != nil && state.derived
}

// listSettings adds the topics in Kafka to the children of /config/topics.
func (t *tree) listSettings(names []string) []string {
	names = append(names, slices.DeleteFunc(t.list(strings.TrimSuffix(t.root.Topics(), "/")), func(name string) bool { return !t.isKafkaTopic(name) })...)
	slices.Sort(names)
	return slices.Compact(names)
}

// readSettings fills z in if it is the node of the settings of a topic in Kafka. A client takes a missing
// node for no settings, so without Kafka's answer the connection ends, and the client asks again. It needs
// the replica's lock, and may release it meanwhile.
func (c *conn) readSettings(z *znode) error {
	r, t := c.replica, c.replica.tree
	name := topicBelow(t.root.TopicConfigs(), z.path)
	if r.opts.KafkaSettings == nil || name == "" || z.exists || !t.isKafkaTopic(name) {
		return nil
	}
	topic, config := t.znode(t.root.Topic(name)), registry.TopicConfig{Version: 1}
	r.mu.Unlock()
	defer r.mu.Lock()
	err := c.askCoordinator(func(ctx context.Context) (err error) {
		config.Config, err = r.opts.KafkaSettings(ctx, name)
		return err
	})
	switch {
	case errors.Is(err, kerr.UnknownTopicOrPartition):
		return nil
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		return errNoAuth.because("the daemons lack DescribeConfigs on topic %s in Kafka", name)
	case err != nil:
		return fmt.Errorf("read the settings of topic %s: %w", name, err)
	}
	data, _ := registry.Encode(config) // it holds only text and numbers
	*z = znode{path: z.path, exists: true, data: data, puts: 1, czxid: topic.czxid, mzxid: topic.czxid, pzxid: topic.czxid, metadata: topic.metadata}
	return nil
}
