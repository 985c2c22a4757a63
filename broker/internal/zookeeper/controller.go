package zookeeper

import (
	"fmt"
	"strconv"
)

// Tools expect the two nodes that the controller of Kafka 0.8 writes. Muster has no controller, so
// the tree names the live broker with the lowest id, as Metadata does. A stored key of the same
// name, which a client could write in an earlier release, hides them.
const (
	controllerPath      = "/controller"
	controllerEpochPath = "/controller_epoch"
)

type controller struct {
	id      int32
	sinceMs int64 // its registration, so that all daemons show the same
}

// applyBrokers follows a change of the live brokers. Without any, it names this daemon.
func (t *tree) applyBrokers(revision int64) {
	lowest, found := controller{id: t.self}, false
	for _, n := range t.nodes[t.root.Key("/brokers/ids")].children {
		if id, record, err := t.root.ParseBroker(n.kv); err == nil && (!found || id < lowest.id) {
			lowest.id, found = id, true
			lowest.sinceMs, _ = strconv.ParseInt(record.Timestamp, 10, 64)
		}
	}
	if lowest != t.controller {
		t.controller, t.controllerRevision = lowest, revision
		t.events = append(t.events, event{kind: dataChanged, path: t.root.Key(controllerPath)})
	}
}

// showController returns the data of z if it is one of the two nodes.
func (t *tree) showController(z *znode) []byte {
	switch z.path {
	case t.root.Key(controllerPath):
		z.mzxid = t.controllerRevision
		return fmt.Appendf(nil, `{"version":1,"brokerid":%d,"timestamp":"%d"}`, t.controller.id, t.controller.sinceMs)
	case t.root.Key(controllerEpochPath):
		return []byte("1")
	}
	return nil
}
