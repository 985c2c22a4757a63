package page

import (
	"context"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets/migrate"
)

const (
	migrationInterval = 3 * time.Second
	// readLimit bounds one read of a migration or of the inventory.
	readLimit = 10 * time.Second
)

type migration struct {
	Phase   text            `json:"phase"`
	To      text            `json:"to"`
	Since   int64           `json:"since"`
	Steps   []migrationStep `json:"steps"`
	Notes   []text          `json:"notes"`
	Command string          `json:"command"`
}

type migrationStep struct {
	Leads   text   `json:"leads"` // to which phase
	Back    bool   `json:"back"`
	Ready   bool   `json:"ready"`
	Missing []text `json:"missing"`
	Command string `json:"command"`
}

func (v *groupView) renderMigration(g *groups.Facts, f *frame) {
	var m *migration
	if g.Migration != "" {
		if v.migration == nil {
			v.migration = newPoll(migrationInterval, v.readMigration)
			v.migration.watch(v.watcher)
		}
		m = v.migration.latest.Load()
	}
	single(f, "migration", m)
}

func (v *groupView) readMigration(ctx context.Context) *migration {
	ctx, cancel := context.WithTimeout(ctx, readLimit)
	defer cancel()
	status, err := v.migrationStatus(ctx)
	if err != nil {
		status = &migrate.Status{Notes: []string{"its state cannot be read: " + err.Error()}}
	}
	return v.describeMigration(status)
}

func (v *groupView) migrationStatus(ctx context.Context) (*migrate.Status, error) {
	seeds, _, err := client.Seeds(ctx, v.Store, v.Root) // the doctor reports unreadable ones
	if err != nil {
		return nil, err
	}
	topic, err := migrate.NewCoordinatorWith(client.WithRegistry(v.Dialer, v.Store, v.Root), seeds...)
	if err != nil {
		return nil, err
	}
	defer topic.Close()
	return (&migrate.Migrator{Store: v.Store, Root: v.Root, Topic: topic}).Status(ctx, v.group)
}

func (v *groupView) describeMigration(s *migrate.Status) *migration {
	m := &migration{Phase: text(s.Phase), To: text(orZero(s.To)), Since: millis(s.Since), Steps: []migrationStep{},
		Notes: texts(s.Notes), Command: v.commands.On("offsets migrate status", v.group)}
	if s.TopicError != "" {
		m.Notes = append(m.Notes, text(s.TopicError))
	}
	for _, n := range s.Next {
		m.Steps = append(m.Steps, migrationStep{Leads: text(n.Leads), Back: n.Back,
			Ready: n.Ready, Missing: texts(n.Missing), Command: v.commands.On(n.Words, v.group)})
	}
	return m
}
