package transfer

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// Line is one offset on its way between stores.
type Line struct {
	Group     string `json:"group"`
	Topic     string `json:"topic"`
	Partition int32  `json:"partition"`
	Broker    *int32 `json:"broker"` // home, where it came from; nil if that is not known
	Store     string `json:"store"`  // registry or topic, where it came from; empty if that is not known
	Offset    int64  `json:"offset"`
	Metadata  string `json:"metadata,omitempty"`
	// Epoch is the leader epoch of the record before Offset, or nil. It counts only in the topic with the id TopicID.
	Epoch   *int32    `json:"leader_epoch,omitempty"`
	TopicID uuid.UUID `json:"topic_id,omitzero"`
	// NoLog is set if the topic is known to have no log, so that Offset is a worker's checkpoint.
	NoLog bool `json:"-"`
	// Source says where a problem of the line is to be looked for.
	Source string `json:"-"`
}

// WithEpoch returns l with the leader epoch of a topic. It has none if the epoch is negative, or the topic has no id.
func (l Line) WithEpoch(epoch int32, topicID uuid.UUID) Line {
	l.Epoch, l.TopicID = nil, uuid.Nil
	if epoch >= 0 && topicID != uuid.Nil {
		l.Epoch, l.TopicID = &epoch, topicID
	}
	return l
}

// epochIn returns the line's epoch if it is one of the topic with that id, and otherwise -1.
func (l Line) epochIn(topicID uuid.UUID) int32 {
	if l.Epoch == nil || l.TopicID != topicID || topicID == uuid.Nil {
		return -1
	}
	return *l.Epoch
}

// documentVersion is the only one there is.
const documentVersion = 1

// Format is how a file is written.
type Format string

// Formats.
const (
	FormatLines Format = "lines"       // /consumers/g/offsets/t/1-0:42, as the registry names the key
	FormatPlain Format = "kafka-0.8.2" // /consumers/g/offsets/t/0:42, as 0.8.2 itself has it
	FormatJSON  Format = "json"
)

// ErrFormat refuses a file that cannot be read as a whole.
var ErrFormat = errors.New("file refused")

// CompareLines orders lines by group, topic, partition, store and broker.
func CompareLines(a, b Line) int {
	return cmp.Or(strings.Compare(a.Group, b.Group), strings.Compare(a.Topic, b.Topic),
		cmp.Compare(a.Partition, b.Partition), strings.Compare(a.Store, b.Store), cmp.Compare(a.home(), b.home()))
}

func (l Line) home() int32 {
	if l.Broker == nil {
		return noHome
	}
	return *l.Broker
}

// partialMark is the first line of an incomplete export.
const partialMark = "# incomplete export"

// TopicMark is a comment that sends the lines after it to the store "topic".
const TopicMark = "# store: topic"

// noLogMetadata marks a checkpoint in JSON, where an offset in the registry has no other metadata.
// The other formats have no place for the mark.
const noLogMetadata = "muster:no-log"

// WriteIncomplete is like Write, but marks the file so that Read and Parse refuse it.
func WriteIncomplete(w io.Writer, f Format, lines []Line) error {
	if f == FormatJSON {
		return writeJSON(w, lines, true)
	}
	if _, err := fmt.Fprintln(w, partialMark); err != nil {
		return err
	}
	return Write(w, f, lines)
}

// Write writes lines in a format.
func Write(w io.Writer, f Format, lines []Line) error {
	if f == FormatJSON {
		return writeJSON(w, lines, false)
	}
	b := bufio.NewWriter(w)
	for _, l := range lines {
		fmt.Fprintln(b, f.line(l))
	}
	return b.Flush()
}

func (f Format) line(l Line) string {
	return fmt.Sprintf("/consumers/%s/offsets/%s/%s:%d", f.element(l.Group), f.element(l.Topic), f.partition(l), l.Offset)
}

// element spells a name: escaped as in the registry's keys, or for 0.8.2 as it is,
// unless it would be read as something else.
func (f Format) element(name string) string {
	if f == FormatPlain && nameOf(name) == name && !strings.ContainsAny(name, "/:") && utf8.ValidString(name) && !strings.ContainsFunc(name, unicode.IsControl) {
		return name
	}
	escaped, err := registry.EscapeName(name)
	if err != nil {
		return name
	}
	return escaped
}

func (f Format) partition(l Line) string {
	if f == FormatPlain || l.Broker == nil {
		return strconv.Itoa(int(l.Partition))
	}
	return registry.Partition{Home: *l.Broker, Number: l.Partition}.Name()
}

// Limits of a file.
const (
	maxLine     = 64 << 10
	maxFile     = 1 << 30
	maxProblems = 5 // named in an error
)

// ParseLine reads a line such as /consumers/g/offsets/t/1-0:42, or with 0.8.2's plain
// partition number, t/0:42.
func ParseLine(text string) (Line, error) {
	at := strings.LastIndexByte(text, ':')
	if at < 0 {
		return Line{}, fmt.Errorf("%.80q: want /consumers/GROUP/offsets/TOPIC/PARTITION:OFFSET", text)
	}
	l, err := ParsePath(strings.TrimSpace(text[:at]))
	if err != nil {
		return l, err
	}
	if l.Offset, err = strconv.ParseInt(strings.TrimSpace(text[at+1:]), 10, 64); err != nil {
		return l, fmt.Errorf("offset %.40q is not a number", text[at+1:])
	}
	return l, l.check()
}

// ParsePath reads the path of an offset, of the registry or of 0.8.2's ZooKeeper.
func ParsePath(path string) (Line, error) {
	var l Line
	parts := strings.Split(path, "/")
	if len(parts) != 6 || parts[0] != "" || parts[1] != "consumers" || parts[3] != "offsets" {
		return l, fmt.Errorf("%.80q is not the path of an offset: want /consumers/GROUP/offsets/TOPIC/PARTITION", path)
	}
	l.Group, l.Topic = nameOf(parts[2]), nameOf(parts[4])
	home, number, dashed := strings.Cut(parts[5], "-")
	if !dashed {
		number = home
	}
	n, err := strconv.ParseInt(number, 10, 32)
	if err != nil {
		return l, fmt.Errorf("partition %.40q: want a number, or broker-number", parts[5])
	}
	l.Partition = int32(n)
	if dashed {
		h, err := strconv.ParseInt(home, 10, 32)
		if err != nil {
			return l, fmt.Errorf("partition %.40q: want a number, or broker-number", parts[5])
		}
		broker := int32(h)
		l.Broker = &broker
	}
	return l, nil
}

// nameOf reads a path element: escaped as the registry does, or else as it is, since
// ZooKeeper escapes nothing.
func nameOf(element string) string {
	if name, err := registry.UnescapeName(element); err == nil {
		return name
	}
	return element
}

func (l Line) check() error {
	if err := registry.ValidateGroupName(l.Group); err != nil {
		return err
	}
	if err := registry.ValidateTopicName(l.Topic); err != nil {
		return err
	}
	switch {
	case l.Store != "" && l.Store != registry.StorageRegistry && l.Store != registry.StorageTopic:
		return fmt.Errorf("store %q: want registry or topic", l.Store)
	case l.Partition < 0 || l.Broker != nil && *l.Broker < 0:
		return fmt.Errorf("partition %d is below 0", l.Partition)
	case l.Offset < 0:
		return fmt.Errorf("%s: %d is not an offset; a partition without one is left out", l, l.Offset)
	}
	return nil
}

func (l Line) String() string {
	return fmt.Sprintf("group %s %s", safetext.Name(l.Group), safetext.Partition(l.Topic, l.Partition))
}

// problems collects the errors of a source, and names the first few.
type problems struct {
	named []error
	more  int
	// cutShort is set if the source was not read to its end.
	cutShort bool
}

func (p *problems) count() int { return len(p.named) + p.more }

func (p *problems) add(source string, err error) {
	switch {
	case err == nil:
	case slices.ContainsFunc(p.named, func(e error) bool { return e.Error() == source+": "+err.Error() }): // the same for both stores
	case len(p.named) == maxProblems:
		p.more++
	default:
		p.named = append(p.named, fmt.Errorf("%s: %w", source, err))
	}
}

// err is nil if there were none, and otherwise wraps kind and the named errors.
func (p *problems) err(kind error) error {
	if len(p.named) == 0 {
		return nil
	}
	err := fmt.Errorf("%w, nothing was written: %w", kind, p.named[0])
	for _, next := range p.named[1:] {
		err = fmt.Errorf("%w; %w", err, next)
	}
	if p.more > 0 {
		err = fmt.Errorf("%w; and %d more", err, p.more)
	}
	if p.cutShort {
		err = fmt.Errorf("%w; the rest was not read", err)
	}
	return err
}
