package cutover

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// "muster cutover ignore" stores at most maxPatterns patterns, each of at most maxPatternBytes bytes.
const maxPatterns, maxPatternBytes = 1000, 1000

// These are the values of the keys below DirWaived. Each says why a group that the old ZooKeeper has
// may start at Muster although no daemon has --zookeeper-from.
const (
	WaivedByPattern = "ignored"
	waivedByImport  = "imported"
	WaivedAsBare    = "no offsets" // the group has no offsets in ZooKeeper, as with offsets.storage=kafka
)

// A Pattern matches whole names of groups.
type Pattern struct {
	Text string
	re   *regexp.Regexp
}

// plainPattern matches a text that has no special characters of regular expressions, apart from "." and "*".
var plainPattern = regexp.MustCompile(`^[^\\()\[\]{}|+?^$]*$`)

// ParsePattern parses a pattern for group names. In a plain name, * stands for any text. If text contains ".*",
// or a special character of regular expressions other than "." and "*", it is parsed as a regular expression.
func ParsePattern(text string) (Pattern, error) {
	if text == "" || len(text) > maxPatternBytes {
		return Pattern{}, fmt.Errorf("want a pattern of 1 to %d bytes", maxPatternBytes)
	}
	expr := text
	if plainPattern.MatchString(text) && !strings.Contains(text, ".*") {
		expr = strings.ReplaceAll(regexp.QuoteMeta(text), `\*`, ".*")
	}
	re, err := regexp.Compile(expr)
	if err == nil {
		re, err = regexp.Compile("^(?:" + expr + ")$")
	}
	return Pattern{text, re}, err
}

// PatternOf returns the text of a Pattern that matches only the given name.
func PatternOf(group string) string {
	if plainPattern.MatchString(group) && !strings.Contains(group, "*") {
		return group
	}
	return regexp.QuoteMeta(group)
}

// Patterns is a list of patterns for group names, such as those of the groups that the operator has excluded with "muster cutover ignore".
type Patterns []Pattern

// Match reports whether any pattern matches the name.
func (list Patterns) Match(group string) bool {
	return slices.ContainsFunc(list, func(p Pattern) bool { return p.re.MatchString(group) })
}

// Has reports whether the list has a pattern with the same text.
func (list Patterns) Has(pattern Pattern) bool {
	return slices.ContainsFunc(list, func(p Pattern) bool { return p.Text == pattern.Text })
}

// Matches lists the known groups that the patterns of one "muster cutover ignore" match.
type Matches struct {
	// Changed has the groups that no longer wait for their take, or after an undo those that wait again.
	Changed     []string
	InZooKeeper []string
	AtMuster    []string
}

// Ignore stores patterns of "muster cutover ignore", or removes them if undo is set. If it refuses one pattern, it changes
// nothing. A daemon with --zookeeper-from later corrects the set of waiting groups according to what it finds in the old ZooKeeper.
func Ignore(ctx context.Context, st registry.Store, root registry.Root, patterns Patterns, undo bool) (m Matches, _ error) {
	p := In(root)
	kvs, _, err := registry.List(ctx, st, p.Prefix(), 0)
	if err != nil {
		return m, fmt.Errorf("read the state of the cut-over: %w", err)
	}
	e := p.Parse(kvs)
	others := slices.DeleteFunc(slices.Clone(e.Ignored), patterns.Has)
	if !undo && len(others)+len(patterns) > maxPatterns {
		return m, fmt.Errorf("there would be %d patterns, and the limit is %d", len(others)+len(patterns), maxPatterns)
	}
	var ops, last []registry.Op
	for _, pattern := range patterns {
		switch key := p.ofGroup(DirIgnored, pattern.Text); {
		case !undo:
			last = append(last, registry.Put(key, nil, 0))
		case e.Ignored.Has(pattern):
			last = append(last, registry.Delete(key))
		default:
			return m, fmt.Errorf("%s is not one of the patterns; see: muster cutover ignore", safetext.Name(pattern.Text))
		}
	}
	inZooKeeper, atMuster := map[string]bool{}, map[string]bool{}
	for _, kv := range kvs {
		dir, group, _ := p.Locate(kv.Key)
		if !patterns.Match(group) {
			continue
		}
		switch {
		case dir == DirPending, dir == DirWaived && string(kv.Value) != waivedByImport:
			inZooKeeper[group] = true
		case dir == DirWaived, dir == DirCopies, dir == DirRecords && e.Records[group].State == Here:
			atMuster[group] = true
		}
		switch {
		case dir == DirPending && !undo:
			m.Changed = append(m.Changed, group)
			ops = append(ops, p.waive(group, WaivedByPattern))
		case dir == DirWaived && undo && string(kv.Value) == WaivedByPattern && !others.Match(group):
			m.Changed = append(m.Changed, group)
			ops = append(ops, registry.Nested(registry.Txn{Then: p.SetPending(group)}))
		}
	}
	maps.DeleteFunc(atMuster, func(group string, _ bool) bool { return inZooKeeper[group] }) // the copier's state outlasts a return
	m.InZooKeeper = slices.Sorted(maps.Keys(inZooKeeper))
	m.AtMuster = slices.Sorted(maps.Keys(atMuster))
	return m, WriteAll(ctx, st, append(ops, last...))
}

// SetPending returns the operations that make a group's members at Muster wait for the group's take,
// even if no daemon has --zookeeper-from.
func (p Paths) SetPending(group string) []registry.Op {
	return []registry.Op{registry.Put(p.Pending(group), nil, 0), registry.Delete(p.ofGroup(DirWaived, group))}
}

// SetWaived returns the operations that let a group of the old ZooKeeper start at Muster without a
// take, if no daemon has --zookeeper-from.
func (p Paths) SetWaived(group, why string) []registry.Op {
	return []registry.Op{registry.Delete(p.Pending(group)), registry.Put(p.ofGroup(DirWaived, group), []byte(why), 0)}
}

// ClearPending returns the operations that delete a group's keys in pending/ and waived/, once the old ZooKeeper no longer has the group.
func (p Paths) ClearPending(group string) []registry.Op {
	return []registry.Op{registry.Delete(p.Pending(group)), registry.Delete(p.ofGroup(DirWaived, group))}
}

func (p Paths) waive(group, why string) registry.Op {
	return registry.Nested(registry.Txn{If: []registry.Cond{registry.Absent(p.Pending(group))}, Else: p.SetWaived(group, why)})
}

// Imported is called after an import has written the offsets of groups to Muster. Some of these groups may be
// waiting for a take that cannot happen, because no daemon has --zookeeper-from. Imported lets those groups start.
func Imported(ctx context.Context, st registry.Store, root registry.Root, groups []string) error {
	e, err := ReadVisible(ctx, st, root)
	var ops []registry.Op
	for _, group := range groups {
		if e.Group(group).Stranded() {
			ops = append(ops, e.paths.waive(group, waivedByImport))
		}
	}
	return cmp.Or(err, WriteAll(ctx, st, ops))
}

// IfUnchanged wraps op so that etcd applies it only if op's key was last written at revision.
func IfUnchanged(op registry.Op, revision int64) registry.Op {
	return registry.Nested(registry.Txn{If: []registry.Cond{registry.ModifiedAt(op.Key, revision)}, Then: []registry.Op{op}})
}

// Put returns the operation that writes one of the cut-over's records to key, as JSON.
func Put(key string, record any, lease registry.LeaseID) registry.Op {
	value, _ := registry.Encode(record) // encoding cannot fail, because the records hold only text and numbers
	return registry.Put(key, value, lease)
}

// WriteAll applies operations in order, in as many transactions as they need.
func WriteAll(ctx context.Context, st registry.Store, ops []registry.Op) error {
	for part := range slices.Chunk(ops, registry.MaxNested) {
		limited, cancel := context.WithTimeout(ctx, callLimit)
		_, err := st.Txn(limited, registry.Txn{Then: part})
		cancel()
		if err != nil {
			return fmt.Errorf("write the state of the cut-over: %w", err)
		}
	}
	return nil
}
