// Package audit writes who has deleted or reset something to the daemons' logs, as lines with the
// message "audit". A port logs its own clients. Commands write to etcd directly, so they leave a
// Command there, which every daemon logs.
package audit

import (
	"cmp"
	"context"
	"encoding/json"
	"hash/maphash"
	"log/slog"
	"strconv"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// Message is the message of each line. A log that must drop lines drops these last.
const Message = "audit"

const (
	maxText    = 1 << 10
	maxCommand = 16 << 10

	// A port has these limits twice, so that repeated actions cannot crowd out the others.
	lineBurst      = 10_000
	linesPerSecond = 10

	// An action ceases to be a repetition after a pause of one to two times repeatWithin. Old
	// consumers commit once a minute.
	repeatWithin  = 2 * time.Minute
	maxRemembered = 100_000
)

// Key has the latest Command.
func Key(root registry.Root) string { return root.Key("/cluster/audit") }

// A Command is what a run of muster says about itself. Nothing proves it: whoever may write to etcd
// can also write another name, or none.
type Command struct {
	Version   int32  `json:"version"`
	Timestamp int64  `json:"timestamp,string"` // in milliseconds
	Action    string `json:"action"`           // the command line
	Principal string `json:"principal"`        // at etcd; empty without a login
	By        string `json:"by"`               // user@host
	Error     string `json:"error,omitempty"`  // a command that fails may have done a part
}

func (c *Command) clip() {
	c.Action = safetext.Abridge(c.Action, maxCommand)
	for _, text := range []*string{&c.Principal, &c.By, &c.Error} {
		*text = safetext.Abridge(*text, maxText)
	}
}

// Write stores c with the current time. A root without a cluster stays empty, as a restore needs it.
func Write(ctx context.Context, st registry.Store, root registry.Root, c Command) error {
	c.Version, c.Timestamp = 1, time.Now().UnixMilli()
	c.clip()
	value, err := registry.Encode(c)
	if err == nil {
		_, err = st.Txn(ctx, registry.Txn{If: []registry.Cond{registry.Absent(root.ClusterID())}, Else: []registry.Op{registry.Put(Key(root), value, 0)}})
	}
	return err
}

// IsBy reports whether value is a Command that names the principal.
func IsBy(value []byte, principal string) bool {
	var c Command
	return json.Unmarshal(value, &c) == nil && c.Principal == principal
}

// LogCommands logs the Commands among events. A daemon that starts repeats the latest, because it
// may have run while no daemon did.
func LogCommands(log *slog.Logger, root registry.Root, events []registry.Event) {
	key := Key(root)
	for _, e := range events {
		if e.Key != key || e.Deleted {
			continue
		}
		var c Command
		if err := json.Unmarshal(e.Value, &c); err != nil {
			log.Warn("record skipped", "key", key, "error", err)
			continue
		}
		c.clip()
		attrs := []any{"action", c.Action, "principal", c.Principal, "by", c.By, "at", time.UnixMilli(c.Timestamp), "rev", e.ModRevision}
		if c.Error != "" {
			attrs = append(attrs, "error", c.Error)
		}
		log.Info(Message, attrs...)
	}
}

// An Event is a request that the ACLs have allowed.
type Event struct {
	Client access.Client
	Remote string // the client's address and port
	Action string // such as "delete topic"
	Name   string // of what the action changes
	Err    error  // a request that fails may have done a part, or still go on
}

// A Log writes the Events of one port. It is safe for concurrent use.
type Log struct {
	logger           *slog.Logger
	acls             *access.Authorizer
	single, repeated *rate.Limiter
	seed             maphash.Seed

	mu           sync.Mutex
	seen, before map[uint64]bool // in the current period of repeatWithin, and in the one before
	since        time.Time
	omitted      int
}

// NewLog returns a Log. acls names the users of networks, and may be nil.
func NewLog(logger *slog.Logger, acls *access.Authorizer) *Log {
	return &Log{logger: logger, acls: acls, seed: maphash.MakeSeed(),
		single: rate.NewLimiter(linesPerSecond, lineBurst), repeated: rate.NewLimiter(linesPerSecond, lineBurst)}
}

// Record logs e.
func (l *Log) Record(e Event) { l.write(l.single, e) }

// RecordFirst logs e unless its connection keeps doing the same. A reset looks like the commits of
// a reader that is no member, and those never end.
func (l *Log) RecordFirst(e Event) {
	failed := strconv.FormatBool(e.Err != nil) // a success after a failure is news
	if l.isNew(maphash.Comparable(l.seed, [...]string{e.Remote, e.Action, e.Name, failed})) {
		l.write(l.repeated, e)
	}
}

func (l *Log) isNew(hash uint64) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if age := time.Since(l.since); age >= repeatWithin || len(l.seen) >= maxRemembered {
		l.before, l.seen = l.seen, map[uint64]bool{}
		l.since = l.since.Add(age.Truncate(repeatWithin))
		if age >= 2*repeatWithin {
			l.before, l.since = nil, time.Now()
		}
	}
	if l.seen[hash] { // a write for each commit would move the map between the processors' caches
		return false
	}
	l.seen[hash] = true
	return !l.before[hash]
}

// admit reports whether to write a line, and how many the limits have suppressed since the last.
func (l *Log) admit(limit *rate.Limiter) (omitted int, ok bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !limit.Allow() {
		l.omitted++
		return 0, false
	}
	omitted, l.omitted = l.omitted, 0
	return omitted, true
}

func (l *Log) write(limit *rate.Limiter, e Event) {
	omitted, ok := l.admit(limit)
	if !ok {
		return
	}
	principal := cmp.Or(e.Client.Principal, access.Anonymous)
	if l.acls != nil {
		principal = l.acls.Table.Decide(e.Client, access.Describe, access.Cluster()).Principal
	}
	attrs := []any{"action", e.Action, "name", safetext.Abridge(e.Name, maxText), "principal", principal, "address", e.Remote}
	if e.Err != nil {
		attrs = append(attrs, "error", safetext.Abridge(e.Err.Error(), maxText))
	}
	if omitted > 0 {
		attrs = append(attrs, "omitted", omitted)
	}
	l.logger.Info(Message, attrs...)
}
