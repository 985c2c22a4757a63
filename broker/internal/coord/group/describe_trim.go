package group

import "github.com/muster-io/muster/internal/kafka/consumerproto"

// maxUnread is how many bytes of a subscription or assignment Trim leaves that tools do not read.
const maxUnread = 1024

// Trim cuts off large user data, for Muster's tools and observers. They describe all groups at
// once, and would hold several copies of it.
func (d *Description) Trim() {
	for i := range d.Members {
		mb := &d.Members[i]
		mb.ProtocolMetadata = d.trim(mb.ProtocolMetadata, consumerproto.TopicsEnd)
		mb.MemberAssignment = d.trim(mb.MemberAssignment, consumerproto.PartitionsEnd)
	}
}

// trim keeps what tools read of b, which ends at end(b), and maxUnread bytes more.
func (d *Description) trim(b []byte, end func([]byte) int) []byte {
	keep := maxUnread
	if len(b) > keep && (d.ProtocolType == ConsumerType || d.ProtocolType == ShareType) {
		keep += end(b)
	}
	return b[:min(len(b), keep)]
}
