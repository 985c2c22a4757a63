package doctor

import "github.com/muster-io/muster/registry"

// isStandIn reports whether a registration is a stand-in. Its keys go by a transaction of the
// coordinator, so their deletion says nothing about a session.
func isStandIn(kv registry.KV) bool {
	rec, err := registry.ParseConsumer(kv)
	return err == nil && rec.StandIn != nil
}

func (t *narrator) mixed() {
	switch {
	case t.e.Deleted:
		t.say("mixed-ended", "group=%s is no longer mixed", t.p.Group)
	case t.created:
		t.say("mixed", "group=%s is mixed: its Kafka clients take part through proxy members%s", t.p.Group, t.lease())
	default:
		t.raw()
		t.line.Detail = true // every transaction of the coordinator rewrites it
	}
}

func (t *narrator) joining() {
	member := shown([]byte(t.p.Member))
	switch {
	case t.e.Deleted:
		t.raw()
		t.line.Detail = true
	case len(t.now.Value) == 0:
		t.say("joining", "group=%s member=%s asks to join the Kafka clients%s", t.p.Group, member, t.lease())
	default:
		t.line.Reason = new(string(t.now.Value))
		t.say("join-refused", "group=%s member=%s may not join: %s", t.p.Group, member, shown(t.now.Value))
	}
}
