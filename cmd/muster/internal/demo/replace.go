package demo

import (
	"context"

	"github.com/muster-io/muster/offsets/migrate"
)

// replace turns a group of Muster's own consumers into one of Kafka clients, while it reads.
func (s *show) replace(ctx context.Context) error {
	const oldA, oldB, newA, newB = "old-a", "old-b", "new-a", "new-b"
	g := s.group(role{Group: "billing", Topic: ordersTopic}, ordersPartitions)
	if err := g.ensure(ctx, oldA, oldB); err != nil {
		return err
	}
	s.announce(g, "In the group \"billing\", old-a and old-b assign the partitions themselves, as consumers of Kafka 0.8 do. "+
		"We run \"muster offsets migrate billing\", and replace old-a with a Kafka client as a trial.", "One group has members of two kinds.")
	if err := g.migrate(ctx, migrate.Migrate); err != nil {
		return err
	}
	g.role.Kafka, g.role.Cooperative = true, true
	if err := g.swap(ctx, oldA, newA); err != nil {
		return err
	}
	trial := s.showOutcome(g, "new-a reads beside old-b")

	s.say("We do", "We replace old-b too, and run \"muster offsets migrate advance billing\".")
	if err := g.swap(ctx, oldB, newB); err != nil {
		return err
	}
	if err := g.migrate(ctx, migrate.Advance); err != nil {
		return err
	}
	rest := s.showOutcome(g, "Only Kafka clients are left")
	return s.explain(trial.repeated+trial.skipped+rest.repeated+rest.skipped == 0, "each record once",
		"During a migration, each commit is stored where both kinds look for it, and the daemon claims partitions for the Kafka clients by the old rule. "+
			"So the group never has to stop, and the way back is the same.", "offsets migrate status billing")
}

// swap marks the ledger, starts one member and then stops another.
func (g *group) swap(ctx context.Context, leaving, joining string) error {
	g.mark()
	if err := g.start(ctx, joining); err != nil {
		return err
	}
	if err := g.settle(ctx); err != nil {
		return err
	}
	if err := g.stop(ctx, leaving); err != nil {
		return err
	}
	return g.settle(ctx)
}

// migrate runs a command of muster offsets migrate.
func (g *group) migrate(ctx context.Context, c migrate.Command) error {
	topic, err := migrate.NewCoordinator(g.c.broker)
	if err != nil {
		return err
	}
	defer topic.Close()
	m := migrate.Migrator{Store: g.c.store, Root: root, Topic: topic}
	_, err = m.Run(ctx, g.role.Group, c, migrate.Options{Timeout: waitLimit})
	return err
}
