package doctor

import (
	"fmt"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// inEtcd reports whether the records of a partition are in etcd, where any daemon can lead it.
func (t *topicKeys) inEtcd(partition int32) bool {
	s := t.states[partition].rec
	return s != nil && s.InEtcd()
}

// wantedStore returns the topic's registry.SettingStore, or "".
func (t *topicKeys) wantedStore() string {
	if t.config == nil {
		return ""
	}
	config, _ := registry.ParseTopicConfig(*t.config) // an unreadable one has its own finding
	return strings.TrimSpace(config.Config[registry.SettingStore])
}

// checkCoordinators checks where the offsets topic is stored, and who leads it in etcd.
func (c *checker) checkCoordinators() {
	t := c.topics[offsetsTopic]
	if t == nil || t.rec == nil {
		return
	}
	want := t.wantedStore()
	var onDisk, vacant []int32
	var quiet []span
	unmoved := map[int32][]int32{} // by leader
	c.eachPartition(offsetsTopic, func(n, leader int32, _ []int32) {
		switch inEtcd := t.inEtcd(n); {
		case inEtcd && !c.isRegistered(leader):
			vacant = append(vacant, n)
			quiet = append(quiet, span{c.root.PartitionState(offsetsTopic, n), false}, span{c.root.Broker(leader), false})
		case inEtcd && want == registry.StoreDisk, !inEtcd && want == registry.StoreEtcd:
			unmoved[leader] = append(unmoved[leader], n)
		case !inEtcd:
			onDisk = append(onDisk, n)
		}
	})
	if len(vacant) > 0 {
		c.suspect(CodeCoordinatorVacant, *t.record, "no live daemon leads "+partitionList(vacant)+" of "+offsetsTopic, quiet...)
	}
	for leader, list := range unmoved {
		c.moveUnfinished(t, leader, list)
	}
	if len(onDisk) > 0 {
		c.adviseEtcd(t, len(onDisk))
	}
}

func (c *checker) isRegistered(id int32) bool {
	_, registered := c.brokers[id]
	return registered
}

func (c *checker) moveUnfinished(t *topicKeys, leader int32, partitions []int32) {
	quiet := []span{{t.config.Key, false}}
	why := "is not registered"
	if c.isRegistered(leader) {
		// A daemon moves one partition at a time, so any new state may be progress.
		why, quiet = "makes no progress", append(quiet, span{t.record.Key + "/partitions/", true})
	}
	what := fmt.Sprintf("daemon %d %s, and has yet to move %s of %s to %s", leader, why, partitionList(partitions), offsetsTopic, t.wantedStore())
	c.suspect(CodeMoveUnfinished, registry.KV{Key: c.root.Broker(leader)}, what, quiet...)
}

// adviseEtcd is silent for an etcd of two members, where the loss of either would stop all groups.
func (c *checker) adviseEtcd(t *topicKeys, onDisk int) {
	if len(c.brokers) < 2 || c.probes.etcdMembers == 0 || c.probes.etcdMembers == 2 {
		return
	}
	c.find(CodeCoordinatorsOnDisk, *t.record,
		fmt.Sprintf("%d daemons run, and %s has %s on disk", len(c.brokers), offsetsTopic, safetext.Count(onDisk, "partition")))
}

// partitionList names the first partitions, and counts the rest.
func partitionList(list []int32) string {
	shown := list[:min(len(list), 20)]
	return safetext.More(fmt.Sprintf("partitions %v", shown), len(list)-len(shown))
}
