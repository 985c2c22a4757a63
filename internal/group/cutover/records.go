// Package cutover defines the etcd keys and records with which a group moves between the old ZooKeeper and
// Muster. Only one of these two sides has a group at a time. Members on the other side start normally and get
// no partitions. One elected daemon, the cut-over's coordinator, moves the groups; see package cutovercoord.
// Another election picks the copier, which is the daemon that copies the groups' offsets to Kafka.
//
// All keys are below /cluster/cutover/, so a group's cut-over record remains when the group is deleted:
//
//	sources/<broker>   a Source for each daemon with --zookeeper-from; if there is no Source, only groups with a key in pending/ wait
//	ended              empty: written again whenever a key in sources/ is deleted
//	coordinator        ephemeral: the id of the daemon that moves groups
//	outage             ephemeral: why the coordinator cannot reach the old ZooKeeper
//	groups/<group>     the group's cut-over Record; if the key is missing, the old ZooKeeper has the group
//	reports/<group>    ephemeral: the coordinator's Report, while the group is split or cannot move
//	wanted/<group>     empty: a client waits for Muster to take the group, or a worker waits for the copier to check its offsets
//	requests/<group>   ephemeral: a Request of "muster cutover take" or "muster cutover return"
//	census             empty: pending/ was complete when a daemon last ran with --zookeeper-from
//	pending/<group>    empty: the old ZooKeeper has the group, so its members at Muster wait even without --zookeeper-from
//	waived/<group>     why a group of the old ZooKeeper may start at Muster when no daemon has --zookeeper-from
//	ignored/<pattern>  empty: a pattern of "muster cutover ignore"
//	moves/<group>      the history of the group's moves between the old ZooKeeper and Muster, as Handovers; see DeleteMoves
//	bypasses/<group>   each Bypass of the group that "muster cutover verify" has found
//	starts/<group>/…   <topic>/<partition>: the time of a Start in milliseconds, which the consumer itself writes
//	extra/<group>      which of the group's ZooKeeper nodes outside Kafka's layout have been copied; see package extra
//	aside/<name>       the offsets that a group had before a topic got a new id, in the format of an export
//	copier             ephemeral: the id of the daemon that copies offsets to Kafka
//	copies/<group>     the copier's state (Copies) for a group that Muster has taken, or that began at Muster
//	accepted/<group>   the findings about the group that an operator has accepted with "muster cutover accept"
//	accepted-for-all   the accepted findings that concern all groups together
//	clients/<id@host>  a Client as Muster 0.10 stores it; see Paths.Clients for the current records
//	recommitted        empty: "muster cutover recommit" has run, so a copier is needed to finish it, even without a cut-over
//	recopy/<lease>     ephemeral: a Request to the copier
package cutover

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/muster-io/muster/registry"
)

// Paths builds the names of the etcd keys that store the state of a cut-over.
type Paths struct{ base, clients string }

// In returns the Paths of the cut-over's keys in the registry at root.
func In(root registry.Root) Paths {
	return Paths{root.Key("/cluster/cutover/"), root.Key("/cluster/clients/")}
}

// These directories below /cluster/cutover/ hold many keys each, most of them one key for each group.
const (
	DirRecords  = "groups"
	DirReports  = "reports"
	DirWanted   = "wanted"
	DirRequests = "requests"
	DirPending  = "pending"
	DirWaived   = "waived"
	DirIgnored  = "ignored"
	DirAside    = "aside"
	DirExtra    = "extra"
	DirMoves    = "moves"
	DirCopies   = "copies"
	DirRecopy   = "recopy"
	DirAccepted = "accepted"
	DirBypasses = "bypasses"
	DirStarts   = "starts"

	DirOldClients = "clients"
)

func (p Paths) Prefix() string              { return p.base }
func (p Paths) Sources() string             { return p.base + "sources/" }
func (p Paths) Source(broker int32) string  { return p.Sources() + strconv.Itoa(int(broker)) }
func (p Paths) Ended() string               { return p.base + "ended" }
func (p Paths) Coordinator() string         { return p.base + "coordinator" }
func (p Paths) Outage() string              { return p.base + "outage" }
func (p Paths) Records() string             { return p.base + DirRecords + "/" }
func (p Paths) Record(group string) string  { return p.ofGroup(DirRecords, group) }
func (p Paths) Report(group string) string  { return p.ofGroup(DirReports, group) }
func (p Paths) Wanted(group string) string  { return p.ofGroup(DirWanted, group) }
func (p Paths) Request(group string) string { return p.ofGroup(DirRequests, group) }

func (p Paths) Dir(dir string) string       { return p.base + dir + "/" }
func (p Paths) Census() string              { return p.base + "census" }
func (p Paths) Recommitted() string         { return p.base + "recommitted" }
func (p Paths) Copier() string              { return p.base + "copier" }
func (p Paths) Pending(group string) string { return p.ofGroup(DirPending, group) }
func (p Paths) Extra(group string) string   { return p.ofGroup(DirExtra, group) }
func (p Paths) Moves(group string) string   { return p.ofGroup(DirMoves, group) }
func (p Paths) Copies(group string) string  { return p.ofGroup(DirCopies, group) }

func (p Paths) Bypasses(group string) string     { return p.ofGroup(DirBypasses, group) }
func (p Paths) Aside(topic, group string) string { return p.ofGroup(DirAside, topic+":"+group) }

// Accepted returns the key that stores the findings which an operator has accepted for a group. If
// group is empty, it returns the key for the accepted findings that concern all groups together.
func (p Paths) Accepted(group string) string {
	if group == "" {
		return p.base + "accepted-for-all"
	}
	return p.ofGroup(DirAccepted, group)
}

// IsDetail reports whether a key is below DirCopies, DirMoves, DirBypasses, DirAside, DirAccepted, DirStarts or DirOldClients,
// or is the record of a Client. These keys are large or many, and they do not decide whether Muster or the old ZooKeeper has a group.
func (p Paths) IsDetail(key string) bool {
	rest, ok := strings.CutPrefix(key, p.base)
	dir, _, _ := strings.Cut(rest, "/")
	inDetailDir := ok && slices.Contains([]string{DirCopies, DirMoves, DirBypasses, DirAside, DirAccepted, DirStarts, DirOldClients}, dir)
	return inDetailDir || strings.HasPrefix(key, p.clients)
}

func (p Paths) ofGroup(dir, group string) string { return p.Dir(dir) + keyElement(group) }

// keyElement escapes a name as the registry escapes that of a group.
func keyElement(name string) string {
	return strings.TrimSuffix(strings.TrimPrefix(registry.Root("").Group(name).Prefix(), "/consumers/"), "/")
}

// Locate splits a key of the cut-over into its directory and its group name. ok is false if the key belongs to no group.
func (p Paths) Locate(key string) (dir, group string, ok bool) {
	rest, ok := strings.CutPrefix(key, p.base)
	dir, element, found := strings.Cut(rest, "/")
	if !ok || !found || strings.HasPrefix(key, p.Sources()) {
		return "", "", false
	}
	group, err := registry.UnescapeName(element)
	return dir, group, err == nil
}

// A Source stores the address of the old ZooKeeper that one daemon was given with --zookeeper-from.
type Source struct {
	Version int32  `json:"version"`
	Address string `json:"address"`
}

// DeleteSource returns the operation that deletes a daemon's Source, if it has one. The deletion may end the wait of members, so
// the operation also writes the key "ended". From that key, a daemon that starts later learns when those members had to be woken.
func (p Paths) DeleteSource(broker int32) registry.Op {
	return registry.Nested(registry.Txn{
		If:   []registry.Cond{registry.Absent(p.Source(broker))},
		Else: []registry.Op{registry.Delete(p.Source(broker)), registry.Put(p.Ended(), nil, 0)},
	})
}

// A State says whether the old ZooKeeper or Muster has a group, or whether the group is moving between them.
type State string

const (
	There     State = "zookeeper" // the old ZooKeeper has the group
	Taking    State = "taking"    // the group is moving to Muster; members on neither side get new partitions
	Here      State = "here"      // Muster has the group
	Returning State = "returning" // the group is moving back to the old ZooKeeper; members on neither side get new partitions
)

// A Record is a group's cut-over record. It says whether the old ZooKeeper or Muster has the group.
type Record struct {
	Version   int32  `json:"version"`
	State     State  `json:"state"`
	Timestamp string `json:"timestamp"` // when State last changed, in Unix milliseconds
	// Forced means that the group still had members on the side that it was leaving when the move began.
	Forced bool `json:"forced,omitempty"`
	// Returned means that a return has written the group's offsets to the old ZooKeeper since the last take. The
	// next take therefore overwrites the offsets in the registry, even those that are larger than ZooKeeper's.
	Returned bool `json:"returned,omitempty"`
	// Undo means that the return writes no offsets to the old ZooKeeper, because the offsets in that ZooKeeper are still the valid ones.
	Undo bool `json:"undo,omitempty"`
	// Adopted means that the group already ran at Muster before the daemons got --zookeeper-from, and that
	// its blocker has not been created in the old ZooKeeper yet.
	Adopted bool `json:"adopted,omitempty"`
	// New means that the old ZooKeeper had no offsets of the group at the take.
	New bool `json:"new,omitempty"`
	// Joined is the etcd revision at which the group's first member registered at Muster, while the take is
	// unfinished. An offset key that was created after this revision comes from a member that did not wait
	// for the take, and that may have started at the end of the log. The take overwrites such an offset key.
	Joined int64 `json:"joined,omitempty,string"`
	// Zxid is the ZooKeeper transaction id of the newest offset write that the take saw in the old
	// ZooKeeper. If an offset node has a larger mzxid, a client has written the node after the take.
	Zxid int64 `json:"zxid,omitempty,string"`

	// Kept describes the offsets in the old ZooKeeper that the last take has not copied to the registry.
	// Unseen means that a client wrote those offsets after the take, and that no operator has been told about them yet.
	Kept     string `json:"kept,omitempty"`
	Unseen   bool   `json:"unseen,omitempty"`
	SeenZxid int64  `json:"seen_zxid,omitempty,string"` // the value of Zxid before the writes that Unseen reports

	revision int64 // the etcd revision at which the record's key was last written
}

// Revision returns the revision at which the record was last written.
func (r Record) Revision() int64 { return r.revision }

// ParseRecord decodes a group's cut-over record. A missing key, whose revision is 0, means that the old ZooKeeper
// has the group. A record that cannot be decoded gets an empty State, so the group's members at Muster wait.
func ParseRecord(kv registry.KV) (Record, error) {
	if kv.ModRevision == 0 {
		return Record{State: There}, nil
	}
	rec := Record{revision: kv.ModRevision}
	err := json.Unmarshal(kv.Value, &rec)
	if err == nil && rec.State != There && rec.State != Taking && rec.State != Here && rec.State != Returning {
		err = fmt.Errorf("unknown state %.40q", rec.State)
	}
	if err != nil {
		return Record{revision: kv.ModRevision}, fmt.Errorf("record %s: %w: %w", kv.Key, registry.ErrRecord, err)
	}
	return rec, nil
}

// MaxReported is the largest number of consumers, and of topics, that a Report lists.
const MaxReported = 50

// A Report is what the cut-over's coordinator publishes about a group in three cases: the group has members
// on both sides, it has members in the old ZooKeeper although Muster has taken it, or it cannot move. With
// the Report, monitoring and "muster registry doctor" can judge the group without reading the old ZooKeeper.
type Report struct {
	Version int32  `json:"version"`
	Since   string `json:"since"` // when the daemons first reported on the group, in Unix milliseconds
	// Members counts the group's consumers that are registered in the old ZooKeeper. IDs has the ids of
	// the first MaxReported of these consumers.
	Members int      `json:"members,omitempty"`
	IDs     []string `json:"ids,omitempty"`
	// Blocked says why the group cannot move although its move is due, and what the operator should do.
	Blocked string `json:"blocked,omitempty"`
	// Unread lists up to MaxReported topics that nobody reads, because their only subscribers are on the side that waits for the group.
	Unread []string `json:"unread,omitempty"`
}

// These are the values of Request.Action, which say what a command asks the daemons to do.
const (
	ActionTake   = "take"
	ActionReturn = "return"
	// ActionInquire only asks whether the old ZooKeeper has offsets or consumers of the group. A refusal means that it has.
	ActionInquire = "inquire"

	// The copier, which is the daemon that copies offsets to Kafka, carries out the following actions. ActionCopy asks it to copy now.
	ActionCopy = "copy"
	// ActionRecommit deletes a group in Kafka and creates it again, with offsets that do not expire.
	// ActionExpire does the same with ordinary offsets, which do expire.
	ActionRecommit = "recommit"
	ActionExpire   = "expire"
)

// A Request asks the cut-over's coordinator to move a group now. The coordinator deletes the request's key when the move has succeeded,
// and sets Refused if it will not make the move. The sender must write the key under a lease, and delete it after a refusal.
//
// If Muster already has the group, a take copies only the offsets that have grown in the old ZooKeeper since the earlier take.
type Request struct {
	Version       int32    `json:"version"`
	Action        string   `json:"action"`
	IgnoreReaders bool     `json:"ignore_readers,omitempty"` // move the group without waiting for clients that read it without registering
	Refused       string   `json:"refused,omitempty"`        // why the request was refused, and what the operator should do
	Groups        []string `json:"groups,omitempty"`         // the groups whose offsets are to be copied to Kafka; empty means all groups
}

// An Estate is the whole state of a cut-over: the decoded values of all its keys at one etcd revision.
type Estate struct {
	// Sources maps the broker id of each daemon with --zookeeper-from to the ZooKeeper address in that flag.
	Sources map[int32]string
	// Coordinated means that a daemon has been elected to move groups.
	Coordinated bool
	// Outage says why the daemon that moves groups cannot reach the old ZooKeeper. It is empty if there is no such failure.
	Outage  string
	Records map[string]Record
	Reports map[string]Report
	// Counted means that Pending is complete: it has all groups that needed the old ZooKeeper when a daemon last read that ZooKeeper.
	Counted  bool
	Pending  map[string]bool // the groups that the old ZooKeeper has; false if a group has no offsets in ZooKeeper, and so need not wait
	Wanted   map[string]bool
	Aside    []registry.KV
	Extra    []string // the groups whose ZooKeeper nodes outside Kafka's layout have been copied to Muster
	Ignored  Patterns
	Copies   map[string]Copies
	Moves    map[string][]Handover
	Bypasses map[string][]Bypass
	Starts   map[string][]Start
	// Accepted has the findings that an operator has accepted, by group; see Paths.Accepted.
	Accepted map[string]Acceptances

	paths Paths
}

// Active reports whether any daemon has --zookeeper-from. If so, a group's members at Muster wait until Muster has taken the group.
func (e Estate) Active() bool { return len(e.Sources) > 0 }

// Source returns the --zookeeper-from of the daemon with the lowest id, or "".
func (e Estate) Source() string {
	for _, id := range slices.Sorted(maps.Keys(e.Sources)) {
		if e.Sources[id] != "" {
			return e.Sources[id]
		}
	}
	return ""
}

// Parse decodes the state of a cut-over from kvs. It ignores keys that do not belong to the cut-over.
func (p Paths) Parse(kvs []registry.KV) Estate {
	e := Estate{paths: p, Sources: map[int32]string{}, Records: map[string]Record{}, Reports: map[string]Report{},
		Pending: map[string]bool{}, Wanted: map[string]bool{}, Copies: map[string]Copies{}, Moves: map[string][]Handover{},
		Bypasses: map[string][]Bypass{}, Accepted: map[string]Acceptances{}, Starts: map[string][]Start{}}
	for _, kv := range kvs {
		dir, group, _ := p.Locate(kv.Key)
		switch id, isSource := strings.CutPrefix(kv.Key, p.Sources()); {
		case isSource:
			var s Source
			_ = json.Unmarshal(kv.Value, &s) // groups must wait as long as the key exists, even if its value is unreadable
			broker, _ := strconv.ParseInt(id, 10, 32)
			e.Sources[int32(broker)] = s.Address
		case kv.Key == p.Coordinator():
			e.Coordinated = true
		case kv.Key == p.Outage():
			e.Outage = string(kv.Value)
		case dir == DirRecords:
			e.Records[group], _ = ParseRecord(kv) // ignore the error, because the daemon that moves groups reports unreadable records
		case kv.Key == p.Census():
			e.Counted = true
		case dir == DirAside:
			e.Aside = append(e.Aside, kv)
		case dir == DirExtra:
			e.Extra = append(e.Extra, group)
		case dir == DirWanted:
			e.Wanted[group] = true
		case dir == DirPending, dir == DirWaived && string(kv.Value) == WaivedAsBare:
			e.Pending[group] = dir == DirPending
		case dir == DirIgnored:
			if pattern, err := ParsePattern(group); err == nil {
				e.Ignored = append(e.Ignored, pattern)
			}
		case dir == DirCopies:
			e.Copies[group] = ParseCopies(kv)
		case dir == DirAccepted, kv.Key == p.Accepted(""):
			e.Accepted[group] = parseAcceptances(kv)
		case dir == DirMoves:
			e.Moves[group] = ParseMoves(kv)
		case dir == DirBypasses:
			e.Bypasses[group] = parseBypasses(kv)
		case dir == DirStarts:
			if group, s, ok := p.parseStart(kv); ok {
				e.Starts[group] = append(e.Starts[group], s)
			}
		case dir == DirReports:
			var r Report
			if json.Unmarshal(kv.Value, &r) == nil {
				e.Reports[group] = r
			}
		}
	}
	return e
}

// Read reads the whole current state of the cut-over from the registry.
func Read(ctx context.Context, st registry.Store, root registry.Root) (Estate, error) {
	kvs, _, err := registry.List(ctx, st, In(root).Prefix(), 0)
	if err != nil {
		return Estate{}, fmt.Errorf("read the state of the cut-over: %w", err)
	}
	return In(root).Parse(kvs), nil
}
