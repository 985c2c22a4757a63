// Package checkup lets one daemon ask another what is wrong with it.
//
// The question is an empty tagged field of an ApiVersions request. The answer is a [Report] in
// JSON, in the same field of the response.
package checkup

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/pemfile"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/registry"
)

// A Report is what a daemon knows to be wrong. Each text is empty if nothing is.
type Report struct {
	NoLeader bool   `json:"no_leader,omitempty"` // its member of etcd has no leader
	Alarm    string `json:"alarm,omitempty"`     // why etcd takes no writes
	Kafka    string `json:"kafka,omitempty"`     // why the Kafka behind it does not answer
	Delays   string `json:"delays,omitempty"`    // why its clients wait for a Kafka that answers
	Disk     string `json:"disk,omitempty"`      // why its disk takes no records
	Logs     string `json:"logs,omitempty"`      // which of its logs have failed, and why
	// Replaced names the missing logs that it has replaced by empty ones within the last hour.
	Replaced string `json:"replaced,omitempty"`
	// Dropped names the producers whose records it has refused unnoticed in the last minutes, with causes and fixes.
	// It leaves out the drops that the clients' records in the registry have.
	Dropped string `json:"dropped,omitempty"`
	// Foreign names the logs that it keeps although the registry does not know them, and their place.
	Foreign string `json:"foreign,omitempty"`
	// Shortage says which room for new groups runs short, and how to make room.
	Shortage string `json:"shortage,omitempty"`
	// Failing names the work that it keeps trying without success, with the causes.
	Failing string `json:"failing,omitempty"`
	// Certificates names those that have expired, or soon will.
	Certificates string `json:"certificates,omitempty"`
	// UnfitCertificate says why clients would refuse that of the listeners.
	UnfitCertificate string `json:"unfit_certificate,omitempty"`
	// UnusableFiles says why it goes on with an earlier content of TLS or login files.
	UnusableFiles string `json:"unusable_files,omitempty"`
	// Trust is no problem by itself, but must be the same on all daemons.
	Trust pemfile.Trust `json:"trust,omitzero"`
	// ExternalEtcd means that it has no member of etcd, and so no Trust.
	ExternalEtcd bool `json:"external_etcd,omitempty"`
	// Conflicts names its settings that cannot work together.
	Conflicts []string `json:"conflicts,omitempty"`
	// Backup says why its last backup of the registry has failed.
	Backup string `json:"backup,omitempty"`
	// SilentVoters are the members of the embedded etcd that its own cannot reach, separated by spaces.
	SilentVoters string `json:"silent_voters,omitempty"`
	// Voters is the number of voting members of the embedded etcd, or 0 if the daemon does not tell.
	Voters int `json:"voters,omitempty"`
	// Overlooked names the voters without which its settings would found a second cluster, after a loss of disks.
	Overlooked []string `json:"overlooked,omitempty"`
}

// Asked reports whether the tags of a request have the question.
func Asked(tags *kmsg.Tags) bool { return client.HasField(tags, private.TagCheckup) }

// Tell puts the answer into the tags of a response.
func Tell(r Report, tags *kmsg.Tags) {
	value, _ := json.Marshal(r) // it has only text, numbers and bools
	tags.Set(private.TagCheckup, value)
}

// Ask returns a daemon's report, which is empty if the daemon gives none.
func Ask(ctx context.Context, c *client.Cluster, node client.Node) (r Report, _ error) {
	answers, err := c.AskTagged(ctx, node, private.TagCheckup, nil)
	if err != nil {
		return r, err
	}
	value, told := client.Field(answers, private.TagCheckup)
	if !told {
		return r, nil
	}
	if err := json.Unmarshal(value, &r); err != nil {
		return r, fmt.Errorf("read the report of %s: %w", node, err)
	}
	return r, nil
}

// AskOnce is Ask with a connection of its own.
func AskOnce(ctx context.Context, d client.Dialer, id int32, rec registry.BrokerRecord) (Report, error) {
	c, err := d.NewCluster([]string{rec.Address()}, private.ClientOffsets, false)
	if err != nil {
		return Report{}, err
	}
	defer c.Close()
	return Ask(ctx, c, client.NewNode(id, rec.Host, rec.Port))
}
