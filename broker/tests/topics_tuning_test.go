//go:build integration

package tests

import (
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/registry"
)

// Kafka Streams ends if a setting is refused, and MirrorMaker drops all settings of that topic.
func TestSettingsWithoutEffect(t *testing.T) {
	t.Parallel()
	a := requests(t, daemontest.Start(t, config(t)))
	a.create(topic("replaced", 1), topic("changed", 1))
	stored := map[string]string{
		"errors.deadletterqueue.group.enable": "true", "file.delete.delay.ms": "1", "follower.replication.throttled.replicas": "*",
		"leader.replication.throttled.replicas": "0:1,1:1", "local.retention.bytes": "1", "local.retention.ms": "1",
		"message.downconversion.enable": "false", "message.format.version": "2.8-IV1", "preallocate": "true",
		"remote.copy.lag.bytes": "1", "remote.copy.lag.ms": "1", "remote.log.copy.disable": "true", "remote.log.delete.on.disable": "true",
		"segment.index.bytes": "52428800", "segment.jitter.ms": "60000", "unclean.leader.election.enable": "true",
	}
	refused := map[string]string{"remote.storage.enable": "true", "max.decompressed.message.bytes": "1", "message.timestamp.difference.max.ms": "1"}
	for s := range registry.TopicSettings() {
		if s.Honoured {
			continue
		}
		value, want, says := stored[s.Name], error(nil), ""
		if value == "" {
			value, want, says = refused[s.Name], kerr.InvalidConfig, s.Name
		}
		if value == "" {
			t.Fatalf("add %s to the stored or the refused settings", s.Name)
		}
		create := kmsg.NewPtrCreateTopicsRequest()
		create.Topics = append(create.Topics, topic(s.Name, 1, s.Name, value))
		created := answer[*kmsg.CreateTopicsResponse](a, create).Topics[0]
		a.is("create with "+s.Name, created.ErrorCode, want, created.ErrorMessage, says)

		replace := kmsg.NewPtrAlterConfigsRequest()
		replace.Resources = []kmsg.AlterConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "replaced",
			Configs: []kmsg.AlterConfigsRequestResourceConfig{{Name: s.Name, Value: &value}}}}
		replaced := answer[*kmsg.AlterConfigsResponse](a, replace).Resources[0]
		a.is("replace with "+s.Name, replaced.ErrorCode, want, replaced.ErrorMessage, says)

		change := kmsg.NewPtrIncrementalAlterConfigsRequest()
		change.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: "changed",
			Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: s.Name, Value: &value}}}}
		changed := answer[*kmsg.IncrementalAlterConfigsResponse](a, change).Resources[0]
		a.is("set "+s.Name, changed.ErrorCode, want, changed.ErrorMessage, says)

		if want != nil || t.Failed() {
			continue
		}
		for _, name := range []string{s.Name, "replaced", "changed"} {
			if got, _ := a.setting(kmsg.ConfigResourceTypeTopic, name, s.Name); orEmpty(got.Value) != value {
				t.Errorf("topic %s has %s=%s, want %s", name, s.Name, orEmpty(got.Value), value)
			}
		}
	}
}
