package registration

import (
	"context"
	"fmt"

	"github.com/muster-io/muster/registry"
)

// Check returns the error with which the registry would refuse this daemon's start, and writes nothing.
// hasKafka says that the daemon has --kafka, and reached is as for JoinWithKafka.
func (r *Registration) Check(ctx context.Context, hasKafka bool, reached string) error {
	id, _, err := registry.GetKey(ctx, r.opts.Store, r.opts.Root.ClusterID())
	switch known := r.opts.Dir.ClusterID() != ""; {
	case err != nil:
		err = fmt.Errorf("read the cluster id: %w", err)
	case !known:
		err = r.refuseSharedRoot(ctx)
	case id == nil:
		err = r.lostKeys()
	default:
		err = r.opts.Dir.CheckCluster(string(id.Value))
	}
	if err != nil {
		return err
	}
	r.kafka = reached
	if kafkaIsSilent := hasKafka && reached == ""; !kafkaIsSilent {
		err = r.checkKafka(ctx)
	}
	if err == nil && hasKafka {
		err = r.checkBinding(ctx)
	}
	if err != nil {
		return err
	}
	return r.checkReleases(ctx)
}

// checkBinding returns the error with which JoinWithKafka would refuse to bind the cluster.
func (r *Registration) checkBinding(ctx context.Context) error {
	if bound, err := registry.KafkaClusterID(ctx, r.opts.Store, r.opts.Root); err != nil || bound != "" {
		return err
	}
	if r.kafka == "" {
		return ErrKafkaUnknown
	}
	others, _, err := r.listUnbound(ctx)
	if err == nil && len(others) > 0 {
		return runWithoutKafka(others)
	}
	return err
}
