package api

import (
	"context"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
)

// DeleteTopics (key 20): deletes topics with their records, owners and committed
// offsets, each on its own. The answer comes when the name is free again.
//
// A topic that is named twice, by name or by id or by both, is INVALID_REQUEST and stays.
// Kafka's own topics cannot be deleted: INVALID_TOPIC_EXCEPTION. A deletion that takes
// longer than the client waits is REQUEST_TIMED_OUT, and goes on.
//
// Versions:
//
//	0    names and a timeout in, an error of each out
//	1    throttling
//	4    flexible
//	5    error message
//	6    a topic may be named by its id
const deleteTopicsMax = 6

func (h *handlers) registerDeleteTopics(srv *wire.Server) {
	srv.Register(int16(kmsg.DeleteTopics), 0, deleteTopicsMax, h.deleteTopics)
}

// doomed is a topic that a request wants deleted.
type doomed struct {
	name *string   // as it was asked for, or as the id is known
	id   uuid.UUID // if that was asked for
	err  error
}

func (h *handlers) deleteTopics(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.DeleteTopicsRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		resp := kmsg.NewPtrDeleteTopicsResponse()
		wait, cancel := within(ctx, req.TimeoutMillis)
		defer cancel()
		list := h.doomed(r, req)
		resp.Topics = make([]kmsg.DeleteTopicsResponseTopic, len(list))
		each(len(list), func(i int) {
			t, out, name := &list[i], &resp.Topics[i], ""
			if t.err == nil {
				name = *t.name
				t.id, t.err = h.opts.Admin.DeleteTopic(wait, name, t.id)
				h.audit.Record(eventOf(r, "delete topic", name, t.err))
			}
			out.Topic, out.TopicID = t.name, t.id
			out.ErrorCode, out.ErrorMessage = h.code(t.err, "request", "delete_topics", "topic", name), detail(t.err)
		})
		if ctx.Err() != nil {
			return nil, context.Cause(ctx)
		}
		return resp, nil
	}
}

// doomed is what a request names, with an error where it may not.
func (h *handlers) doomed(r *wire.Request, req *kmsg.DeleteTopicsRequest) []doomed {
	resolve := h.resolver(r)
	var all []doomed
	for i := range req.TopicNames {
		all = append(all, doomed{name: &req.TopicNames[i], err: resolve.needDelete(req.TopicNames[i])})
	}
	for i := range req.Topics {
		t := doomed{name: req.Topics[i].Topic, id: req.Topics[i].TopicID}
		switch {
		case t.name != nil && t.id != uuid.Nil:
			t.err = refuse(kerr.InvalidRequest, "both name and id of the topic are given")
		case t.name == nil && t.id == uuid.Nil:
			t.err = refuse(kerr.InvalidRequest, "neither name nor id of the topic is given")
		case t.name == nil:
			ref := resolve.byID(t.id)
			found := ref.err == nil
			if !resolve.may.has(access.Delete, access.Cluster()) {
				ref = resolve.may.needTopic(access.Delete, ref)
			}
			t.err = ref.err
			if t.err == nil || found && resolve.may.Sees(ref.name) {
				t.name = &ref.name
			}
		default:
			t.err = resolve.needDelete(*t.name)
		}
		all = append(all, t)
	}
	key := func(i int) any {
		if all[i].name != nil {
			return *all[i].name
		}
		return all[i].id
	}
	first, again := unique(len(all), key)
	list := make([]doomed, len(first))
	for i, at := range first {
		list[i] = all[at]
		if again[key(at)] {
			list[i].err = refuse(kerr.InvalidRequest, "the topic is named twice in the request")
		}
	}
	return list
}

// needDelete is need for the deletion of a topic by its name, by Kafka's rules.
func (r *resolver) needDelete(name string) error {
	topic := access.Topic(name)
	switch {
	case r.may.has(access.Delete, access.Cluster()):
		return nil
	case r.may.has(access.Delete, topic):
		return r.may.need(access.Describe, topic) // it may be denied
	}
	err := r.may.need(access.Delete, topic)
	if _, exists := r.snap.Topics.Get(name); err != nil && !exists && r.may.Sees(name) {
		return kerr.UnknownTopicOrPartition
	}
	return err
}
