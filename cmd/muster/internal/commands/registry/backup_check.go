package registry

import (
	"fmt"
	"io"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/backupinfo"
	"github.com/muster-io/muster/registry"
)

// checkResult is what restore --check says.
type checkResult struct {
	backupResult
	ClusterID       *string `json:"cluster_id"` // null if the backup has none
	Topics          int     `json:"topics"`     // without the internal ones
	Groups          int     `json:"groups"`     // those that have offsets
	RegistryOffsets int     `json:"registry_offsets"`
	TopicOffsets    int     `json:"topic_offsets"` // of __consumer_offsets in etcd
	Users           int     `json:"users"`
	ACLs            int     `json:"acls"`
}

// checkBackup reads a backup as a restore does, and says what it has. It needs no cluster.
func checkBackup(c *cli.Command, name string, in io.Reader) error {
	h, kvs, err := registry.ReadBackup("", in)
	if err != nil {
		return fmt.Errorf("check %s: %w", name, err)
	}
	var has backupinfo.Contents
	groups := map[string]bool{}
	for _, kv := range kvs {
		if group := has.Add("", kv); group != "" {
			groups[group] = true
		}
	}
	r := checkResult{
		backupResult:    resultOf(name, h),
		Topics:          has.Topics,
		Groups:          len(groups),
		RegistryOffsets: has.RegistryOffsets,
		TopicOffsets:    has.TopicOffsets,
		Users:           has.Users,
		ACLs:            has.ACLs,
	}
	cluster := "no cluster id"
	if has.ClusterID != "" {
		r.ClusterID, cluster = &has.ClusterID, "cluster "+safetext.Abridge(has.ClusterID, 64)
	}
	return output.Show(c, r, func(w io.Writer) {
		output.Say(w, "%s is a valid backup: %s of %s as of revision %d, %s", name, safetext.Count(r.Keys, "key"), r.Root, r.Revision, r.Time)
		output.Say(w, "it has %s, %s, %s and %s", cluster, safetext.Count(r.Topics, "topic"), safetext.Count(r.Users, "user"), safetext.Count(r.ACLs, "ACL"))
		output.Say(w, "it has %s of %s: %d in the registry, %d in __consumer_offsets", safetext.Count(has.Offsets(), "offset"), safetext.Count(r.Groups, "group"), r.RegistryOffsets, r.TopicOffsets)
	})
}
