package api

import (
	"cmp"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// authorize sets the errors of the group and of the partitions for which a right is missing.
// A client that may only describe the group changes nothing: fences shut out earlier owners, and a
// hold in Kafka shuts out Kafka's clients, so both take the right to read.
func (g *fetchGroup) authorize(may rights, oldConsumer bool) {
	op := access.Describe
	if g.Fenced {
		op = access.Read
	}
	g.err = may.need(op, access.Group(g.Group))
	peek := !may.gets(access.Read, access.Group(g.Group))
	g.Peek = g.Peek || peek
	rest := g.List
	for i := range g.topics {
		list := rest[:len(g.topics[i].Partitions)]
		rest = rest[len(list):]
		err := g.err
		hasName := len(list) > 0 && (list[0].Topic != "" || list[0].Err != kerr.UnknownTopicID)
		if err == nil && hasName {
			err = may.need(op, access.Topic(list[0].Topic))
			if err != nil && oldConsumer {
				err = kerr.CoordinatorLoadInProgress
			}
		}
		for j := range list {
			list[j].Err, list[j].Peek = cmp.Or(err, list[j].Err), peek
		}
	}
}

// mayBeOldConsumer reports whether an OffsetFetch may come from the consumer of 0.8.2. That one must
// wait for a forbidden topic: it takes error 29 for "no offset", and would skip to the end of the log
// once it has the right. In a forbidden group it gets no partition.
func mayBeOldConsumer(r *wire.Request) bool {
	return r.Body.GetVersion() == offsetFetchTopic && r.Client.Principal == "" && r.Software == ""
}
