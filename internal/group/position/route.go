package position

// A Writer is one who commits an offset through a daemon.
type Writer uint8

const (
	// ByZooKeeper is a client that writes an offset node.
	ByZooKeeper Writer = iota
	// ByVersion0 is a client of OffsetCommit version 0. The others use later versions.
	ByVersion0
	// ByMember is a member of the group, of any kind, that sends no fence.
	ByMember
	// ByOutsider is any client that is no member, such as one of Kafka's tools.
	ByOutsider
	// ByTool is one of Muster's tools, which write both stores themselves.
	ByTool
)

// Stores are where a commit goes.
type Stores struct {
	Registry, Topic bool
	// OldKey means that it also replaces an offset key that exists, if the group has no members.
	// Otherwise the next members could start at that older commit.
	OldKey bool
	// Copy means that the registry gets what the coordinator has accepted for the topic.
	Copy bool
}

// Route returns the stores that a commit goes to.
func Route(by Writer, f Facts) Stores {
	both := f.in(inBoth) || f.DualCommit && (!f.in(inTopic) || f.Automatic)
	// Only an operator's migration gives up the registry for good.
	keysCount := !f.in(inTopic) || f.Automatic
	switch {
	case by == ByZooKeeper:
		return Stores{Registry: true, Topic: both || f.in(inTopic)}
	case by == ByVersion0 && f.KafkaGroup: // the coordinator refuses it while there are members
		return Stores{Topic: true}
	case by == ByTool:
		return Stores{Topic: true, OldKey: f.in(inTopic) && f.Automatic}
	case f.Mixed:
		return Stores{Topic: true, Copy: true}
	case both:
		return Stores{Registry: true, Topic: true}
	case by == ByVersion0 && !f.in(inTopic):
		return Stores{Registry: true}
	}
	return Stores{Topic: true, OldKey: by != ByMember && keysCount}
}
