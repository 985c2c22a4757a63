package registration

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// ErrKafkaUnknown refuses to bind a cluster to a Kafka that has not told its id.
var ErrKafkaUnknown = errors.New("the first start with --kafka needs an answer from Kafka")

// newCluster ends the refusals that leave the operator a choice.
const newCluster = "or start a new cluster with an empty --data-dir (with --etcd-external, also another --registry-root); nothing was deleted"

// wrongKafka is the refusal of a daemon whose --kafka is not the cluster's.
type wrongKafka struct{ error }

func (r *Registration) wrongKafka(bound string) error {
	has := "this daemon has no --kafka"
	if r.kafka != "" {
		has = fmt.Sprintf("--kafka leads to the one with the id %.60q", r.kafka)
	}
	return wrongKafka{fmt.Errorf("this cluster serves the Kafka with the cluster id %.60q, but %s: give --kafka the brokers of the right Kafka, %s", bound, has, newCluster)}
}

// checkKafka returns a wrongKafka if the cluster is bound to a Kafka that this daemon does not have.
func (r *Registration) checkKafka(ctx context.Context) error {
	bound, err := registry.KafkaClusterID(ctx, r.opts.Store, r.opts.Root)
	if err != nil || bound == "" || bound == r.kafka {
		return err
	}
	return r.wrongKafka(bound)
}

// recheckKafka stops the daemon if the cluster was bound to a Kafka while it had no session.
func (r *Registration) recheckKafka(ctx context.Context) error {
	err := r.checkKafka(ctx)
	if _, wrong := errors.AsType[wrongKafka](err); wrong {
		r.opts.Fail(err)
	}
	return err
}

// JoinWithoutKafka refuses a cluster that is bound to a Kafka.
func (r *Registration) JoinWithoutKafka(ctx context.Context) error {
	if err := r.checkKafka(ctx); err != nil {
		return err
	}
	return r.removeGuard(ctx, registry.Absent(r.opts.Root.Kafka())) // an operator may have deleted the record
}

// bindRetry is the pause between two looks at the daemons that keep a cluster from being bound.
const bindRetry = 200 * time.Millisecond

// JoinWithKafka returns the cluster id of the Kafka to which the cluster is bound. The first daemon
// binds it. reached is the id of the Kafka that this daemon has reached, or "" if none has answered.
// topics is its --kafka-topics.
func (r *Registration) JoinWithKafka(ctx context.Context, reached, topics string) (string, error) {
	r.kafka, r.kafkaTopics = reached, topics
	// Daemons that were stopped a moment ago may stay registered until their sessions expire.
	patience, warned := time.Now().Add(2*r.opts.SessionTimeout), false
	for {
		switch bound, err := registry.KafkaClusterID(ctx, r.opts.Store, r.opts.Root); {
		case err != nil:
			return "", err
		case bound != "" && reached != "" && reached != bound:
			return "", r.wrongKafka(bound)
		case bound != "":
			r.kafka = bound
			return bound, nil
		case reached == "":
			return "", ErrKafkaUnknown
		}
		others, err := r.bind(ctx)
		switch {
		case err != nil:
			return "", err
		case len(others) == 0:
			continue
		case !warned:
			warned = true
			r.opts.Logger.Warn("start waits for daemons without this --kafka to leave", "brokers", others)
		}
		if time.Now().After(patience) || !pause.Sleep(ctx, bindRetry) {
			return "", runWithoutKafka(others)
		}
	}
}

func runWithoutKafka(ids []int32) error {
	return fmt.Errorf("the daemons with the ids %v run without this --kafka: stop all daemons of the cluster, then start each with it; nothing was deleted", ids)
}

// listUnbound returns the other daemons of a cluster without a Kafka. It fails if that cluster stores records.
func (r *Registration) listUnbound(ctx context.Context) (others []int32, revision int64, err error) {
	st, root := r.opts.Store, r.opts.Root
	keys, revision, err := registry.List(ctx, st, root.Key("/brokers/"), 0)
	if err != nil {
		return nil, 0, fmt.Errorf("list brokers and topics: %w", err)
	}
	var stored []string
	for _, kv := range keys {
		switch at := root.Locate(kv.Key); {
		case at.Kind == registry.KindBroker && at.Broker != r.opts.BrokerID:
			others = append(others, at.Broker)
		case at.Kind == registry.KindTopic && !registry.InternalTopic(at.Topic):
			if _, rec, _, err := root.ParseTopic(kv); err != nil || !rec.NoLog && !rec.Kafka && !registry.IsInternal(at.Topic, rec.ID()) {
				stored = append(stored, at.Topic)
			}
		}
	}
	if len(stored) > 0 {
		return nil, 0, fmt.Errorf("--kafka needs a cluster that stores no records itself, and this one has %s with a log (%s): start without --kafka, %s",
			safetext.Count(len(stored), "topic"), safetext.Abridge(strings.Join(stored, ", "), 100), newCluster)
	}
	return others, revision, nil
}

// bind tries once to write the registry.KafkaRecord. It returns the other daemons if there are any.
// The caller reads the record to learn the outcome.
func (r *Registration) bind(ctx context.Context) (others []int32, err error) {
	st, root := r.opts.Store, r.opts.Root
	others, revision, err := r.listUnbound(ctx)
	if err != nil || len(others) > 0 {
		return others, err
	}
	value, err := registry.Encode(registry.KafkaRecord{Version: 1, ClusterID: r.kafka})
	if err != nil {
		return nil, err
	}
	_, err = st.Txn(ctx, registry.Txn{
		If:   []registry.Cond{registry.Absent(root.Kafka()), registry.UnmodifiedSince(root.Key("/brokers/"), revision)},
		Then: []registry.Op{registry.Put(root.Kafka(), value, 0)},
	})
	if err != nil {
		return nil, fmt.Errorf("write %s: %w", root.Kafka(), err)
	}
	return nil, nil
}

// removeGuard deletes registry.KafkaGuard if it exists and the conditions hold.
func (r *Registration) removeGuard(ctx context.Context, conds ...registry.Cond) error {
	key := r.opts.Root.Restoring()
	kv, _, err := registry.GetKey(ctx, r.opts.Store, key)
	if err == nil && kv != nil && !r.opts.Root.MarksRestore(*kv) {
		_, err = r.opts.Store.Txn(ctx, registry.Txn{If: append(conds, registry.ModifiedAt(key, kv.ModRevision)), Then: []registry.Op{registry.Delete(key)}})
	}
	if err != nil {
		return fmt.Errorf("remove %s: %w", key, err)
	}
	return nil
}
