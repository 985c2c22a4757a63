// Package zkpath translates a wire path, which is what a ZooKeeper client sends, into the spelling
// of the registry. The two differ only below /consumers, whose prefix the functions take as groups.
package zkpath

import (
	"strconv"
	"strings"
	"unicode"

	"github.com/muster-io/muster/registry"
)

// A Tree has the facts on which a translation depends.
type Tree interface {
	// Has reports whether there is a node at path, or below it.
	Has(path string) bool
	// PartitionName returns a name such as "1-3" for the number "3", or "" without such a partition.
	PartitionName(topic, number string) string
}

// Resolve returns the path of the node that a wire path names, whether or not it exists.
func Resolve(t Tree, groups, wirePath string) string {
	rest, ok := strings.CutPrefix(wirePath, groups)
	if !ok || !Valid(wirePath) {
		return wirePath
	}
	b := append(make([]byte, 0, 128), groups[:len(groups)-1]...)
	depth, parent := 0, ""
	for name := range strings.SplitSeq(rest, "/") {
		b = append(b, '/')
		// pykafka on Python 3 spells a topic as a bytes literal. No topic has a quote.
		if topic, ok := strings.CutPrefix(name, "b'"); ok && depth == 2 && parent == "owners" {
			name = strings.TrimSuffix(topic, "'")
		}
		element, _ := registry.EscapeName(name) // a valid path has no NUL
		if element != name && WireName(name) == name && !t.Has(string(b)+element) && t.Has(string(b)+name) {
			element = name
		}
		b = append(b, element...)
		depth, parent = depth+1, name
	}
	return ResolvePartition(t, groups, string(b))
}

// ResolvePartition gives the path of an owner key or offset its partition's home. It returns other paths unchanged.
func ResolvePartition(t Tree, groups, path string) string {
	topic, given, ok := CutPartition(groups, path)
	if !ok {
		return path
	}
	number := PartitionNumber(given)
	if name := t.PartitionName(topic, number); name != "" && (number == given || !t.Has(path)) {
		return strings.TrimSuffix(path, given) + name
	}
	return path
}

// CutPartition returns the last two elements of the path of an owner key or offset.
func CutPartition(groups, path string) (topic, partition string, ok bool) {
	rest, ok := strings.CutPrefix(path, groups)
	_, rest, _ = strings.Cut(rest, "/")
	dir, rest, _ := strings.Cut(rest, "/")
	topic, partition, _ = strings.Cut(rest, "/")
	return topic, partition, ok && IsPartition(dir, partition)
}

// IsPartition reports whether /consumers/<group>/<dir>/<topic>/<rest> is an owner key or an offset.
func IsPartition(dir, rest string) bool {
	return (dir == "owners" || dir == "offsets") && rest != "" && !strings.Contains(rest, "/")
}

// PartitionNumber returns "3" for both "3" and "1-3".
func PartitionNumber(name string) string {
	if broker, number, ok := strings.Cut(name, "-"); ok {
		if _, err := strconv.ParseUint(broker, 10, 31); err == nil {
			return number
		}
	}
	return name
}

// ValidName reports whether ZooKeeper allows name as an element of a path.
func ValidName(name string) bool {
	return name != "" && name != "." && name != ".." && !strings.ContainsFunc(name, func(r rune) bool {
		reserved := r >= 0xd800 && r <= 0xf8ff
		return r == '/' || unicode.IsControl(r) || reserved || r >= 0xfff0
	})
}

// Valid reports whether ZooKeeper allows the path.
func Valid(wirePath string) bool {
	rest, absolute := strings.CutPrefix(wirePath, "/")
	for name := range strings.SplitSeq(rest, "/") {
		if !ValidName(name) {
			return wirePath == "/"
		}
	}
	return absolute
}

// WireName unescapes an element, unless the result is no name in ZooKeeper.
func WireName(element string) string {
	if strings.Contains(element, "%") {
		if name, err := registry.UnescapeName(element); err == nil && ValidName(name) {
			return name
		}
	}
	return element
}
