package consumer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/agent/deathwatch"
	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/internal/rawfetch"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// Reset says where to start in a partition that has no committed offset.
type Reset string

const (
	Largest  Reset = "largest"  // at the end of the log: only new records
	Smallest Reset = "smallest" // at the start of the log: all records
)

// Isolation says which records of transactions a consumer reads.
type Isolation string

const (
	// ReadCommitted skips aborted records, and waits at the first record of an open transaction.
	ReadCommitted Isolation = "read_committed"
	// ReadUncommitted also reads the records of open and aborted transactions.
	ReadUncommitted Isolation = "read_uncommitted"
)

// Config configures a consumer. Store, Group and either Topics or a filter are required.
type Config struct {
	// Store holds the registry. The caller closes it after Run has returned.
	Store registry.Store
	Root  registry.Root // such as "/kc/prod"; see [registry.Root.Check]
	Group string
	// Topics maps each topic to its number of streams, which is how many of its records the
	// consumer handles at a time. A topic need not exist yet.
	//
	// Streams are also the consumer's weight. If the group has more streams than partitions,
	// range and roundrobin may leave whole members idle, as in Kafka; sticky does not.
	Topics map[string]int32
	// Include and Exclude select topics by regular expression, instead of Topics. The
	// consumer reads the topics that match Include, or all if it is empty, except those that
	// match Exclude. The selection follows the creation and deletion of topics.
	//
	// The expressions have Java's syntax and must match the whole name; a comma means "or".
	// At its start, the consumer warns of each alternative that matches no topic, among the first 1,000.
	// Capturing groups are numbered across both expressions, starting with Exclude.
	Include, Exclude string
	// IncludeInternal lets Include and Exclude select internal topics. It is the opposite of
	// exclude.internal.topics.
	IncludeInternal bool
	// Streams is the number of streams for Include and Exclude. All selected topics share
	// them. Zero means 1.
	Streams int32
	// Ignore, if not nil, selects partitions that the consumer owns without reading them. No
	// other member reads them either.
	Ignore func(registry.Partition) bool

	// ID names this consumer in the group; it must be unique. Empty means
	// <hostname>:<uuid>.
	ID string
	// Strategies lists the assignment strategies in order of preference. The group uses the
	// first one in the list of the member with the lowest id that all members support. Empty
	// means range.
	Strategies []string
	// SessionTimeout (zookeeper.session.timeout.ms) is how long a silent consumer keeps its
	// partitions. Zero means 6 s.
	SessionTimeout time.Duration
	// Retry keeps the consumer running after a handler's error. The partition stays owned and
	// commits nothing from the failed record on. That record, or its batch, is delivered again after
	// a delay that begins at 1 s and doubles up to 30 s. Held records that follow it are delivered
	// again too. A release, a Seek or an operator's reset ends the delay at once. After three
	// failures in a row, muster status names the partition, the record or batch, and the error.
	//
	// With Retry, a handler's panic counts as an error, and its stack is logged. After a panic, the
	// consumer also calls Listener.Assigned again, and Flush if records are held. A panic of another
	// listener is only logged, and one of Ignore counts as true. Without Retry, a panic ends the
	// process, and names the partition and the offset.
	Retry bool
	// RestartWindow keeps the consumer's partitions for a successor with the same ID; see
	// [membership.Config.RestartWindow].
	RestartWindow time.Duration
	// Address tells callers where they reach this consumer; see [membership.OpenOwners].
	Address string
	// CommitInterval is auto.commit.interval.ms. Zero means 1 s.
	CommitInterval time.Duration
	// ManualCommit (auto.commit.enable=false) leaves all commits to [Consumer.Commit]. The
	// consumer then commits nothing at the interval or before a release. It does store a start
	// that Reset has chosen, where the next owner would otherwise skip delivered records.
	ManualCommit bool
	// NoStartCommit keeps a consumer with ManualCommit from storing that start. Set it for a
	// consumer that never commits, and is to leave the group's offsets as they are.
	NoStartCommit bool
	// Reset (auto.offset.reset) applies to a partition without a committed offset, or with
	// one outside the log. Empty skips no record: it is like [Smallest], except that a
	// [Consumer.Seek] beyond the end of the log goes to that end. With [Largest], a partition that
	// has no offset still starts at the start of its log if it was created after the group.
	//
	// Whatever Reset says, a consumer goes back to where its log has lost records, if a leader
	// epoch or a daemon tells it that.
	Reset Reset
	// Isolation is isolation.level. Empty means [ReadCommitted]. For [Largest] and
	// [Consumer.WaitEnd], a log then ends where its oldest open transaction begins.
	Isolation Isolation
	// Storage (offsets.storage) says where to keep offsets. If it is empty, the consumer
	// follows the group's migration record while it runs, and uses the registry if there is
	// no such record.
	Storage offsets.Storage
	// Dual (dual.commit.enabled) makes the consumer use both stores whatever the group's phase,
	// like offsets.InBoth. Nil means true if Storage is offsets.InTopic, and otherwise false.
	Dual *bool
	// ChannelBackoff (offsets.channel.backoff.ms) is the pause before a failed request to the
	// group's coordinator is retried. Zero means 1 s.
	ChannelBackoff time.Duration
	// ChannelTimeout (offsets.channel.socket.timeout.ms) is how long the coordinator may take
	// to answer. Zero means 10 s.
	ChannelTimeout time.Duration
	// CommitRetries (offsets.commit.max.retries) is how often [Consumer.Commit] retries a
	// failed commit. Zero means 5, and a negative value means never. Automatic commits are
	// retried as long as the partition is owned.
	CommitRetries int
	// LeaveTimeout, if not zero, bounds how long a stop waits for the current records. After it the
	// partitions are lost and their next owners start, but Run still waits for the handlers to end. With zero,
	// the handlers' contexts end after 30 s, and nothing more is committed. Each next owner then still waits
	// until its partition's handler has returned, and its held records or that of a [Stream] are finished.
	LeaveTimeout time.Duration
	// ReleaseTimeout bounds how long the release of a partition waits for the application.
	// After it the partition is lost: the handler's context ends, and the next owner starts at
	// the last commit. Zero means no limit. A handler that ignores its context still blocks the
	// partition if that returns to this consumer.
	ReleaseTimeout time.Duration
	// Flush, if not nil, tells an application that defers work to finish that of one partition:
	// to call done for its held records, or [Consumer.Commit]. It is called after the last record
	// of an ownership, and when held records exceed MaxBufferedBytes. ctx is the handler's, so
	// it has ended only if the partition is lost. Flush may block, and may run while other
	// partitions are handled or flushed. [NewBatch] does not need it.
	Flush func(ctx context.Context, p registry.Partition)
	// BeforeCommit, if not nil, is called before each commit, which has only records that were finished before the call.
	// An application can sync its output there. An error stops the consumer: nothing more is committed, and Run returns the error.
	BeforeCommit func() error
	// MaxBufferedBytes bounds the fetched batches that wait for a handler, by partition.
	// They stay compressed until their turn. One fetch may exceed it. Zero means 1 MiB.
	MaxBufferedBytes int
	// MaxTotalBytes bounds the waiting and the decompressed batches of all partitions. Each stream may
	// exceed it by one fetch and one decompressed batch; with [NewBatch], each partition may. If a slow
	// stream's backlog does not fit, its partitions keep only their next records and fetch the rest
	// again, so that all get their turn. A higher value saves those fetches. Zero means 64 MiB.
	MaxTotalBytes int
	// MaxBatchBytes is max.decompressed.batch.bytes. A batch that decompresses to more stops
	// its partition; see BatchError. Zero means a quarter of the memory of the machine, the
	// cgroup or GOMEMLIMIT, whichever is least, and at most 1 GiB.
	MaxBatchBytes int
	// FetchBytes is fetch.message.max.bytes: how much of a partition a broker sends at
	// once; a record that is larger comes alone. Zero means 1 MiB. Once a quarter of MaxTotalBytes is in
	// use, the fetches shrink, so that one for each partition fits into a quarter of it.
	FetchBytes int
	// FetchDialer connects to the brokers that have the records. Set it if they are registered
	// elsewhere than in Store. Nil means groupapi.NewDialer(Store, Root).
	FetchDialer *groupapi.Dialer
	// ComplaintPause is the interval between repeated warnings about the same wait, for a
	// partition or for the registry. Zero means one minute.
	ComplaintPause time.Duration
	// View, if not nil, is shared with other consumers of the group in this process.
	View *membership.View

	// Logger gets the consumer's log. Nil sends warnings and errors to slog.Default(), through a queue, so that a blocked
	// handler holds nothing up. The handler of any other Logger must not block for long, because the consumer waits for it.
	Logger *slog.Logger
	// Listener receives events. Its functions must not block.
	Listener Listener
	// Metrics, if not nil, counts rebalances, records and commits, and has the lag. All members
	// of a process share one.
	Metrics *membership.Metrics

	tree      *deathwatch.Tree // not nil if the work can outlive the process
	stopLimit time.Duration    // of a Gate
}

// A Listener receives a consumer's events. Any of its functions may be nil. They are called
// from several goroutines, possibly at the same time. They must not call [Consumer.Commit] or
// [Consumer.WaitEnd], which block; see [Config.Flush].
type Listener struct {
	Registered func(id string, lease registry.LeaseID)
	Rebalanced func(r rebalance.Rebalanced)
	// Assigned reports that the partition's records follow, starting at a.Offset. ctx ends
	// with the ownership: after Revoked, or before Lost.
	Assigned func(ctx context.Context, a Assignment)
	// Revoked reports an orderly release of the partition. next is the offset after the
	// finished records, and has been committed unless ManualCommit is set. If the start
	// offset was not known yet, next is -1 and Assigned was not called.
	Revoked func(p registry.Partition, next int64)
	// Lost reports that the ownership has already ended. It too may come without Assigned.
	Lost      func(p registry.Partition, reason string)
	Committed func(p registry.Partition, next int64)
	Waiting   func(p registry.Partition, holder string)
	// Refused reports why the group's partitions cannot be divided. It is called with an
	// empty reason when they can be again.
	Refused func(reason string)
	// Missing lists the subscribed topics that do not exist, or the filter if it selects
	// none. It is called whenever the list changes.
	Missing func(topics []string)
	// Unreadable is called when a partition stops at a batch, and every minute after that.
	// It may call Seek.
	Unreadable func(err *BatchError)
	// Denied is called whenever a broker refuses the consumer a topic for lack of a right. The
	// consumer keeps trying.
	Denied func(topic string, err error)
	// Left reports that the consumer is out of the group, owns nothing and commits no more. err
	// is nil if it has left cleanly. Run still waits for the handlers, so a program whose handler
	// cannot be interrupted may exit instead. In a stop, such a program needs a Config.LeaveTimeout to get here.
	Left func(err error)
}

// An Assignment describes a partition whose delivery begins.
type Assignment struct {
	Partition registry.Partition
	Stream    int32
	Offset    int64
	Token     int64 // the fencing token, as Record.Token
}

// ErrNotOwned means that the consumer does not own the partition. A Handler may return it for
// a record that it skipped because [Record.Owned] was false. Once a partition is lost, the
// consumer ignores its handlers' errors.
var ErrNotOwned = errors.New("partition is not owned")

// ErrStop is returned by a Handler to stop the consumer as the end of Run's context does.
// The record does not count as consumed. Handlers of other partitions may still be called.
var ErrStop = errors.New("stop consuming")

// ErrNoLog means that a subscribed topic has no log, and so no records to read. It stops the
// consumer.
var ErrNoLog = errors.New("the topic has no log, so it has no records to read")

// A HandlerError is the error of a handler or a held record, as [Consumer.Run] returns it. The
// group's history shows it too, with the start of Err's text.
type HandlerError struct {
	Partition registry.Partition
	Offset    int64 // of the record, or of the first one in the batch
	Err       error

	batch keys.Batch
}

// Error names the first and the last offset of a batch, because any of its records may be at fault.
func (e *HandlerError) Error() string {
	return fmt.Sprintf("handler failed on %s offset %d: %v", safetext.Partition(e.Partition.Topic, e.Partition.Number), e.Offset, e.cause())
}

// cause returns the text of Err, after the name of the batch if there is one.
func (e *HandlerError) cause() string { return e.batch.Before(fmt.Sprint(e.Err)) }

// describe words the error for a list that already names the partition.
func (e *HandlerError) describe() string { return keys.FailureAt(e.Offset, e.cause()) }

func (e *HandlerError) Unwrap() error { return e.Err }

// A Handler processes one record. Each stream calls it for one record at a time. The record
// is consumed, and its offset can be committed, only when the handler returns nil. An error
// stops the consumer, unless the partition has been lost or [Config.Retry] is set.
//
// ctx has the values of Run's context, and ends if the partition is lost. It does not end for
// an orderly release, which waits for the handler to return.
type Handler func(ctx context.Context, r *Record) error

// Defaults of Config.
const (
	DefaultCommitInterval = time.Second
	DefaultLeaveTimeout   = membership.DefaultLeaveTimeout
	DefaultBufferedBytes  = 1 << 20
	DefaultTotalBytes     = 64 << 20
	DefaultFetchBytes     = 1 << 20
	DefaultCommitRetries  = 5
)

// maxGroupBytes limits the escaped name of a group. A claim or commit repeats it several
// hundred times in one etcd request of at most 1.5 MiB.
const maxGroupBytes = 2048

// maxIDBytes leaves room for the group's name in the member's id, which is a string in each commit to a topic.
const maxIDBytes = 30_000

// A Consumer is a member of a group that reads records. Create it with [New] or [NewBatch], and
// call Run once. The other methods may be called at any time, from any goroutine.
type Consumer struct {
	cfg      Config
	group    registry.GroupPaths
	handler  Handler  // nil if the application reads Streams or batches
	batcher  *batcher // nil unless it reads batches
	running  atomic.Bool
	streams  map[streamID]*Stream
	filtered bool
	idleWait time.Duration // rawfetch.IdleWait, except in tests
	member   *membership.Membership
	driver   atomic.Pointer[driver] // nil before Run

	flushLog func() // waits for the queued log records
}

// New checks cfg and returns a consumer that has not joined the group yet. If h is nil, the
// caller must read the records from [Consumer.Streams].
func New(cfg Config, h Handler) (*Consumer, error) {
	c := &Consumer{cfg: cfg, handler: h, idleWait: rawfetch.IdleWait}
	c.cfg.Logger, c.flushLog = logqueue.OrDefault(cfg.Logger)
	c.catchPanics()
	group, err := c.cfg.complete()
	if err != nil {
		return nil, err
	}
	c.group = cfg.Root.Group(cfg.Group)
	c.filtered = group.Subscription.Pattern != ""
	group.Listener.Rebalanced = func(r rebalance.Rebalanced) {
		c.driver.Load().rebalanced(r)
		if f := c.cfg.Listener.Rebalanced; f != nil {
			f(r)
		}
	}
	if c.member, err = membership.New(group); err != nil {
		return nil, err
	}
	if h == nil {
		c.streams = newStreams(group.Subscription)
	}
	return c, nil
}

// Validate checks the configuration as [New] does, but does not need Store.
func (c Config) Validate() error {
	group, err := c.complete()
	if err != nil {
		return err
	}
	return group.Validate()
}

// complete checks the consumer's own fields, fills in the defaults, and returns the
// configuration of the membership.
func (c *Config) complete() (group membership.Config, err error) {
	if name, _ := registry.EscapeName(c.Group); len(name) > maxGroupBytes {
		return group, fmt.Errorf("group.id takes %d bytes in a registry key: want at most %d", len(name), maxGroupBytes)
	}
	if len(c.ID) > maxIDBytes {
		return group, fmt.Errorf("consumer.id has %d bytes: want at most %d", len(c.ID), maxIDBytes)
	}
	if c.Reset != "" && c.Reset != Largest && c.Reset != Smallest {
		return group, fmt.Errorf("auto.offset.reset %q: want largest or smallest", c.Reset)
	}
	c.Isolation = cmp.Or(c.Isolation, ReadCommitted)
	if c.Isolation != ReadCommitted && c.Isolation != ReadUncommitted {
		return group, fmt.Errorf("isolation.level %q: want %s or %s", c.Isolation, ReadCommitted, ReadUncommitted)
	}
	if c.CommitInterval < 0 || min(c.MaxBufferedBytes, c.MaxTotalBytes, c.FetchBytes) < 0 || c.FetchBytes > math.MaxInt32 {
		return group, fmt.Errorf("commit interval %s, %d buffered bytes, %d in total, fetch of %d: want 0 or more, the last at most %d",
			c.CommitInterval, c.MaxBufferedBytes, c.MaxTotalBytes, c.FetchBytes, math.MaxInt32)
	}
	if c.MaxBatchBytes < 0 {
		return group, fmt.Errorf("max.decompressed.batch.bytes %d: want 0 or more", c.MaxBatchBytes)
	}
	if c.MaxBatchBytes == 0 {
		c.MaxBatchBytes = defaultBatchBytes()
	}
	switch c.Storage {
	case "", offsets.InRegistry, offsets.InBoth, offsets.InTopic:
	default:
		return group, fmt.Errorf("offsets.storage %q: want %s, %s or %s", c.Storage, offsets.InRegistry, offsets.InBoth, offsets.InTopic)
	}
	if min(c.ChannelBackoff, c.ChannelTimeout) < 0 {
		return group, fmt.Errorf("offsets channel backoff %s, timeout %s: want 0 or more", c.ChannelBackoff, c.ChannelTimeout)
	}
	setDefault(&c.ChannelBackoff, offsets.DefaultBackoff)
	setDefault(&c.ChannelTimeout, offsets.DefaultSocketTimeout)
	setDefault(&c.ComplaintPause, membership.DefaultComplaintPause)
	setDefault(&c.CommitRetries, DefaultCommitRetries)
	setDefault(&c.SessionTimeout, registry.DefaultTTL)
	setDefault(&c.CommitInterval, DefaultCommitInterval)
	setDefault(&c.MaxBufferedBytes, DefaultBufferedBytes)
	setDefault(&c.MaxTotalBytes, DefaultTotalBytes)
	setDefault(&c.FetchBytes, DefaultFetchBytes)
	subscription, err := c.subscription()
	if err != nil {
		return group, err
	}
	return membership.Config{Store: c.Store, Root: c.Root, Group: c.Group, ID: c.ID,
		Subscription: subscription, Strategies: c.Strategies, SessionTimeout: c.SessionTimeout, LeaveTimeout: c.LeaveTimeout,
		ReleaseTimeout: c.ReleaseTimeout, ComplaintPause: c.ComplaintPause, View: c.View, Watched: true, Logger: c.Logger, Metrics: c.Metrics,
		RestartWindow: c.RestartWindow, Address: c.Address,
		Listener: membership.Listener{Registered: c.Listener.Registered, Waiting: c.Listener.Waiting, Refused: c.Listener.Refused, Missing: c.Listener.Missing}}, nil
}

func setDefault[T time.Duration | int](v *T, to T) {
	if *v == 0 {
		*v = to
	}
}

// ID returns the consumer's id in the registry.
func (c *Consumer) ID() string { return c.member.ID() }

// Standing returns the consumer's status; see [membership.Membership.Standing].
func (c *Consumer) Standing(ctx context.Context) (membership.Standing, error) {
	return c.member.Standing(ctx)
}

// Run joins the group and delivers records until ctx ends. It then waits for the current
// records, commits, releases its partitions, leaves the group, and returns nil. If a handler
// fails, Run leaves in the same way and returns a [*HandlerError]. It also returns an error
// if it cannot join or cannot leave cleanly; the consumer's keys then disappear with its
// lease. If the store is closed, it returns [registry.ErrStoreClosed], and the records since the
// latest commit will repeat.
//
// A handler that does not return blocks Run and its stream. It also keeps its partition from
// the next owner, unless you set Config.ReleaseTimeout or, for a stop, Config.LeaveTimeout. The consumer
// logs the partition and offset after 5 s of that, and for any call that has taken 30 s. Once a call
// has blocked other partitions or a release for 30 s, muster status names it as failing work.
//
// A consumer that has left its group cannot run again; create a new one.
func (c *Consumer) Run(ctx context.Context) error {
	if c.running.Swap(true) {
		return errors.New("the consumer has already been started; create a new one")
	}
	defer c.flushLog()
	if c.streams == nil { // streams end for good
		defer c.running.Store(false) // the member decides whether it can try again
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	d := newDriver(c, stop)
	c.driver.Store(d)
	d.work.Go(d.fetch.run)
	d.work.Go(d.commits.run)
	d.work.Go(d.fixStarts)
	d.work.Go(d.watchCalls)
	err := c.member.Run(ctx, d)
	if f := c.cfg.Listener.Left; f != nil {
		f(err)
	}
	d.close()
	for _, s := range c.streams {
		close(s.ended)
	}
	switch failure := d.failure.Load(); {
	case failure != nil:
		return *failure
	case errors.Is(err, membership.ErrLeftBehind) && !isDenial(err):
		return fmt.Errorf("handlers did not finish their records in time, or the last commit failed, so those records will repeat: %w", err)
	}
	return err
}
