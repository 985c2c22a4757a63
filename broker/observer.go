package broker

import (
	"regexp"
	"regexp/syntax"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/watch"
	"github.com/muster-io/muster/registry"
)

// seniorityCheck is how often a daemon checks whether it has become the oldest.
const seniorityCheck = 3 * time.Second

// Observer knows the facts of all groups. It runs if the daemon serves HTTP, and otherwise
// from the time that the daemon is the oldest of its cluster, which the tools ask first.
// Without HTTP it rests while the groups exceed its limits.
func (d *Daemon) Observer() *groups.Observer { return d.observer }

func (d *Daemon) observe() {
	if looksLikeShellPattern(d.cfg.IgnoreGroups) {
		d.log.Warn("--ignore-groups is a regular expression, but looks like a shell's pattern; write .* for any text, . for one character, and (a|b) for a choice",
			"pattern", d.cfg.IgnoreGroups)
	}
	for d.cfg.HTTP == "" && !d.isOldest() {
		if !pause.Sleep(d.ctx, seniorityCheck) {
			return
		}
	}
	o := groups.ObserverOptions{Store: d.store, Root: d.cfg.Root, Logger: d.log, RecordDeaths: true, Failures: d.failures,
		AllOrNothing: d.cfg.HTTP == "", // nobody has asked for it, so it must cost little
		Dialer:       d.Dialer()}
	o.Ignore, _ = wholeNames("--ignore-groups", d.cfg.IgnoreGroups) // checked before
	if d.direct != nil {
		o.Store = d.direct
	}
	if d.server != nil {
		o.Filter = func(keep func(string) bool) registry.Store { return d.server.Filtered(d.store, keep) }
	}
	d.metrics.Guard.Run(d.ctx, contain.Observer, func() { d.observer.Run(d.ctx, o) })
}

func (d *Daemon) isOldest() bool {
	brokers := watch.OldestFirst(d.view.Snapshot().WithPrefix(d.cfg.Root.Brokers()))
	return len(brokers) > 0 && brokers[0].Key == d.cfg.Root.Broker(d.cfg.ID)
}

// shellSyntax matches a question mark between a separator and the end of a name, a list of words in braces,
// and a shell's negated class.
var shellSyntax = regexp.MustCompile(`[-_]\?+($|[|)])|\{[\w-]*([a-zA-Z][\w-]*,|,[\w-]*[a-zA-Z])[\w,-]*\}|\[!`)

// looksLikeShellPattern reports whether a regular expression was probably meant as a shell's pattern. Such
// an expression is valid, but misses its names: nightly-* does not match nightly-17.
func looksLikeShellPattern(expression string) bool {
	re, err := syntax.Parse(expression, syntax.Perl)
	return err == nil && (repeatsOneCharacter(re) || shellSyntax.MatchString(expression))
}

func repeatsOneCharacter(re *syntax.Regexp) bool {
	if re.Op == syntax.OpStar && re.Sub[0].Op == syntax.OpLiteral && len(re.Sub[0].Rune) == 1 {
		return true
	}
	return slices.ContainsFunc(re.Sub, repeatsOneCharacter)
}
