package history

import (
	"fmt"
	"hash/crc32"
	"strings"
	"unicode/utf8"

	"github.com/muster-io/muster/internal/base/safetext"
)

// These bound one name in an entry, in bytes.
const (
	maxInReason = 64
	maxInCauses = 256 // more than a topic's name has
)

// short returns a name as an entry's reason has it.
func short(name string) string {
	if strings.ContainsFunc(name, func(r rune) bool { return r < ' ' || r == utf8.RuneError || r == 0x7f }) {
		name = fmt.Sprintf("%q", name)
	}
	if len(name) <= maxInReason {
		return name
	}
	return safetext.Abridge(name, maxInReason-len("…"))
}

// stored returns a name as an entry's causes have it. A checksum keeps long names apart
// that begin alike.
func stored(name string) string {
	name = Valid(name)
	if len(name) <= maxInCauses {
		return name
	}
	ending := fmt.Sprintf("…%08x", crc32.ChecksumIEEE([]byte(name)))
	return safetext.Clip(name, maxInCauses-len(ending)) + ending
}

// Valid returns an id as it comes back from JSON, which replaces each byte that is not UTF-8.
func Valid(id string) string {
	if utf8.ValidString(id) {
		return id
	}
	return string([]rune(id))
}

// Names is the member ids that a reader has met, by each form that they have in entries.
type Names map[string]string

// Add makes an id known.
func (n Names) Add(id string) {
	for _, form := range []string{short(id), stored(id)} {
		if other, taken := n[form]; taken && other != Valid(id) {
			n[form] = form // it could be either
		} else {
			n[form] = Valid(id)
		}
	}
}

// restore returns the id that a name in an entry stands for.
func (n Names) restore(name string) string {
	if id, known := n[name]; known {
		return id
	}
	return name
}
