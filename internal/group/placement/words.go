package placement

import (
	"strconv"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
)

// mostNumbers is how many partitions of a scope its name lists.
const mostNumbers = 20

// String names the scope as --topic does: "orders", or "orders:3,7". The whole group is "all topics".
func (s Scope) String() string {
	if s.Topic == "" {
		return "all topics"
	}
	if len(s.Partitions) == 0 {
		return s.Topic
	}
	var numbers []string
	for _, n := range s.Partitions[:min(len(s.Partitions), mostNumbers)] {
		numbers = append(numbers, strconv.Itoa(int(n)))
	}
	return safetext.More(s.Topic+":"+strings.Join(numbers, ","), len(s.Partitions)-len(numbers))
}

// Subject names what is paused, such as "orders:7" or "all topics except orders:3".
func (p Pause) Subject() string {
	if len(p.Except) == 0 {
		return p.Scope.String()
	}
	var except []string
	for _, s := range p.Except {
		except = append(except, s.String())
	}
	return p.Scope.String() + " except " + strings.Join(except, " ")
}

// Subject names what is drained: "member a" or "host node-b".
func (d Drain) Subject() string {
	if d.Host != "" {
		return "host " + d.Host
	}
	return "member " + d.Member
}
