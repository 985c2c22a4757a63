package broker

import (
	"cmp"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"github.com/muster-io/muster/broker/internal/backups"
)

const minBackupInterval, maxBackupInterval = time.Second, 365 * 24 * time.Hour

func (c *Config) backupSettings() []Setting {
	return []Setting{
		{Flag: "backup-interval", field: &c.BackupInterval, Default: time.Hour, validate: c.checkBackupInterval,
			Help: "time between the backups of the registry; 0 turns them off"},
		{Flag: "backup-keep", field: &c.BackupKeep, Default: 24, min: 1, max: 10_000,
			Help: "number of backups to keep, as far as they fit into a tenth of the disk"},
		{Flag: "backup-dir", field: &c.BackupDir, Default: "", DefaultText: "backups in --data-dir", validate: c.checkBackupDir,
			Help: "`DIRECTORY` for the backups"},
	}
}

func (c *Config) checkBackupInterval() error {
	if d := c.BackupInterval; d != 0 && (d < minBackupInterval || d > maxBackupInterval) {
		return fmt.Errorf("--backup-interval %s: want %s to %.0fh, or 0 for no backups", d, minBackupInterval, maxBackupInterval.Hours())
	}
	return nil
}

// checkBackupDir refuses the directories whose contents the daemon or a recovery moves or deletes.
func (c *Config) checkBackupDir() error {
	if c.BackupDir == "" {
		return nil
	}
	dir, err := filepath.Abs(c.BackupDir)
	if err != nil {
		return fmt.Errorf("--backup-dir: %w", err)
	}
	data, err := filepath.Abs(c.DataDir)
	if err != nil {
		return fmt.Errorf("--data-dir: %w", err)
	}
	for _, taken := range []string{"etcd", "logs", "journal", "stray", "deleting"} {
		if strings.HasPrefix(dir+"/", filepath.Join(data, taken)+"/") {
			return fmt.Errorf("--backup-dir %s: the daemon uses %s itself: choose another directory", c.BackupDir, filepath.Join(c.DataDir, taken))
		}
	}
	return nil
}

// assembleBackups creates the part even if backups are off, so that its metrics say so.
func (d *Daemon) assembleBackups() {
	cfg := &d.cfg
	d.backups = backups.New(backups.Options{
		BrokerID: cfg.ID, Root: cfg.Root, Dir: cmp.Or(cfg.BackupDir, filepath.Join(cfg.DataDir, "backups")),
		Interval: cfg.BackupInterval, Keep: cfg.BackupKeep, FirstUsed: d.dir.FirstUsed(),
		Stat: d.statDisk, Metrics: d.metrics, Logger: d.log,
	})
}

// runBackups bypasses d.store, whose metrics would count a backup's large reads as slow calls.
func (d *Daemon) runBackups() {
	d.backups.Run(d.ctx, backups.Source{Store: d.client, ClusterID: d.dir.ClusterID()})
}
