package groups

import (
	"fmt"
	"strings"

	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/offsets/groupapi"
)

// InKafka describes the group of the same name in the Kafka behind the daemons.
type InKafka struct {
	// Summary says in one sentence who has the group and who waits for it.
	Summary string `json:"summary"`
	Known   bool   `json:"known"`  // Kafka has the group
	Holder  *int32 `json:"holder"` // the daemon that holds it; nil if none does
	// Clients have joined the group at Kafka itself. They wait while it has a Holder.
	Clients []KafkaClient `json:"clients"`
	// Error says why Kafka cannot be asked, or refuses the holder.
	Error *string `json:"error"`

	conflict kafkagroup.Conflict
	why      string
	members  int
}

// Members counts the clients that read at Kafka, of which Clients has only the first.
func (k *InKafka) Members() int { return max(k.members, len(k.Clients)) }

// KafkaClient is a member of the group in Kafka, other than the holder.
type KafkaClient struct {
	ID       string `json:"id"`
	ClientID string `json:"client_id"`
	Host     string `json:"host"`
}

// SetHold sets d.InKafka from the result of [groupapi.Client.Holds].
func (d *Description) SetHold(h groupapi.Hold) {
	k := &InKafka{Known: h.Known, Clients: []KafkaClient{}, Error: unlessZero(h.Problem), members: len(h.Group.Members)}
	if h.Held {
		k.Holder = &h.Holder
	}
	for _, m := range h.Others {
		k.Clients = append(k.Clients, KafkaClient{m.ID, m.ClientID, strings.TrimPrefix(m.Host, "/")})
	}
	d.countInLag(d.readers.Unread(h))
	k.conflict, k.why = d.readers.Conflict(h)
	switch {
	case k.conflict != kafkagroup.NoConflict:
		k.Summary = k.why
	case h.Wanted():
		k.Summary = kafkagroup.WantedText(h)
	case h.Taken():
		k.Summary = "upstream clients are using the group: " + kafkagroup.Clients(h)
	case h.Problem != "":
		k.Summary = h.Problem
	case h.Held:
		k.Summary = fmt.Sprintf("daemon %d holds the group", h.Holder)
	case h.Known:
		k.Summary = "the group is not in use"
	default:
		k.Summary = "there is no such group"
	}
	d.InKafka = k
	if d.users != nil {
		users := *d.users
		users.Held, users.Upstream = h.Held, authority.Answered(kafkagroup.Clients(h))
		d.Authority = users.Summary()
		if h.Problem != "" && !h.Known {
			d.Authority += "; its clients at Kafka are unknown"
		}
	}
	if d.storeUnstated && !h.Held && h.Problem == "" {
		d.storeUnstated = false
		d.discountForeignCommits()
	}
	if d.AtKafka() {
		d.countCommitsAtKafka()
	}
}

// AtKafka reports whether the group has no members at Muster, and clients that read at Kafka itself.
// It is false until SetHold is called.
func (d *Description) AtKafka() bool {
	k := d.InKafka
	return d.State == StateEmpty && k != nil && k.Holder == nil && len(k.Clients) > 0
}

func findKafka(f *Facts) (what, why string) {
	switch k := f.Description.InKafka; {
	case k == nil:
	case k.conflict == kafkagroup.ReadTwice:
		return "is read both through Muster and at Kafka", k.why
	case k.conflict == kafkagroup.Taken:
		return "waits for the upstream group", k.why
	case k.conflict == kafkagroup.Kept:
		return "keeps its clients at Kafka waiting", k.why
	case k.conflict == kafkagroup.Refused:
		return "cannot use the upstream group", k.why
	}
	return "", ""
}
