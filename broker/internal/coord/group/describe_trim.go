package group

import "github.com/twmb/franz-go/pkg/kbin"

// maxUnread is how many bytes of a subscription or assignment Trim leaves that tools do not read.
const maxUnread = 1024

// Trim cuts off large user data, for Muster's tools and observers. They describe all groups at
// once, and would hold several copies of it.
func (d *Description) Trim() {
	for i := range d.Members {
		mb := &d.Members[i]
		mb.ProtocolMetadata = d.trim(mb.ProtocolMetadata, func(*kbin.Reader) {})
		mb.MemberAssignment = d.trim(mb.MemberAssignment, func(r *kbin.Reader) { r.Span(4 * int(r.ArrayLen())) })
	}
}

// trim keeps the version and the list of topics with which b begins. skip passes over what follows
// each name.
func (d *Description) trim(b []byte, skip func(*kbin.Reader)) []byte {
	if len(b) <= maxUnread {
		return b
	}
	r := kbin.Reader{Src: b}
	r.Int16()
	for n := r.Int32(); n > 0 && r.Ok(); n-- {
		r.UnsafeString()
		skip(&r)
	}
	if d.ProtocolType != ConsumerType || !r.Ok() {
		return b[:maxUnread]
	}
	return b[:len(b)-max(len(r.Src)-maxUnread, 0)]
}
