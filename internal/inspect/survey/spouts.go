package survey

import (
	"context"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/oldzk/spout"
)

// A Spout describes a Storm spout that keeps its offsets in the old ZooKeeper.
type Spout struct {
	Path string `json:"spout"`
	// At is AtMuster if Muster has offsets for the spout that are at least as large as those in the old
	// ZooKeeper. Otherwise it is AtZooKeeper.
	At             Place     `json:"at"`
	NeedsZooKeeper bool      `json:"needs_zookeeper"`
	Topology       string    `json:"topology"`
	Topics         []string  `json:"topics"`
	Partitions     int       `json:"partitions"`  // the number of partitions that have an offset
	LastCommit     time.Time `json:"last_commit"` // when the spout last committed to the old ZooKeeper
	Next           *string   `json:"next"`
}

func (f *facts) readSpoutCopies(ctx context.Context, o Options) (err error) {
	if f.old == nil {
		return nil
	}
	f.spouts = map[string]*spout.Spout{}
	for _, s := range f.old.besides.Spouts {
		if f.spouts[s.Path], err = spout.ReadMuster(ctx, o.Store, o.Root, s.Path); err != nil {
			return err
		}
	}
	return nil
}

func (f *facts) judgeSpouts(o Options) []Spout {
	address := o.ZooKeeper
	if address == f.estate.Source() {
		address = ""
	}
	spouts := []Spout{}
	for _, old := range f.old.besides.Spouts {
		s := Spout{Path: old.Path, At: AtMuster, Topology: old.Nodes[0].Topology, Topics: old.Topics(), Partitions: len(old.Nodes), LastCommit: old.LastCommit}
		if copied := f.spouts[old.Path]; copied == nil || !copied.Covers(old) {
			s.At, s.NeedsZooKeeper = AtZooKeeper, true
			s.Next = new("stop it, then " + f.commands.Whole(spout.CopyCommand(old.Path, address)))
		}
		spouts = append(spouts, s)
	}
	return spouts
}

func (r *Result) spoutsInZooKeeper() (n int) {
	for _, s := range r.Spouts {
		if s.NeedsZooKeeper {
			n++
		}
	}
	return n
}

func (r *Result) neededByText() string {
	var parts []string
	spouts := r.spoutsInZooKeeper()
	if groups := *r.NeededBy - spouts; groups > 0 {
		parts = append(parts, safetext.Count(groups, "group"))
	}
	if spouts > 0 {
		parts = append(parts, safetext.Count(spouts, "spout")+" of Storm")
	}
	return strings.Join(parts, " and ")
}
