// Package member has what the commands that join a group share: Kafka's consumer settings, health
// pages, and the words for a refusal.
package member

import (
	"cmp"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance/consumer"
)

// Settings takes Kafka's consumer settings by name.
type Settings struct {
	Config  *consumer.Config
	Streams int32
	Flags   []Given // the settings that flags have made
	// as Kafka has them; what follows from several of them is known in the end
	maxRetries, backoff, chunks *int
}

// Kafka's defaults of settings of which one alone says only half.
const (
	defaultMaxRetries = 4
	defaultBackoff    = 2000 // ms
)

// A Given is a value that the command line has for a setting.
type Given struct {
	Name, Value string
	Typed       string // how the user has written it
}

// contradicts reports whether two values are for one setting, and differ in more than their spelling.
func (g Given) contradicts(other Given) bool {
	effect := func(g Given) *Settings {
		s := &Settings{Config: new(consumer.Config)}
		_ = consumerSetting[g.Name](s, g.Value) // an invalid value has no effect, and so differs from a valid one
		return s
	}
	return g.Name == other.Name && !reflect.DeepEqual(effect(g), effect(other))
}

// Apply takes a list of NAME=VALUE. It refuses one that contradicts another, or one of the flags.
func (s *Settings) Apply(list []string) error {
	earlier := slices.Clone(s.Flags)
	for _, setting := range list {
		name, value, ok := strings.Cut(setting, "=")
		if !ok {
			return cmdline.WrongUse("--set %q: want NAME=VALUE", setting)
		}
		name = strings.ToLower(strings.TrimSpace(name))
		name = cmp.Or(consumerSynonyms[name], name)
		take, known := consumerSetting[name]
		if !known {
			return refuseConsumerSetting(name)
		}
		if name != "consumer.id" {
			value = strings.TrimSpace(value)
		}
		if err := take(s, value); err != nil {
			return cmdline.WrongUse("--set %s: %w", setting, err)
		}
		given := Given{Name: name, Value: value, Typed: "--set " + setting}
		if i := slices.IndexFunc(earlier, given.contradicts); i >= 0 {
			return cmdline.WrongUse("%w", cmdline.Contradiction(earlier[i].Typed, given.Typed))
		}
		earlier = append(earlier, given)
	}
	s.conclude()
	return nil
}

// conclude sets what follows from several settings together.
func (s *Settings) conclude() {
	if s.maxRetries != nil || s.backoff != nil {
		// There is no giving up. It is complained of as often as 0.8 would have given up.
		retries, backoff := given(s.maxRetries, defaultMaxRetries), given(s.backoff, defaultBackoff)
		s.Config.ComplaintPause = time.Duration(max(retries, 1)) * time.Duration(backoff) * time.Millisecond
	}
	if s.chunks != nil {
		fetch := s.Config.FetchBytes
		if fetch == 0 {
			fetch = consumer.DefaultFetchBytes
		}
		s.Config.MaxBufferedBytes = *s.chunks * fetch
	}
}

func given(v *int, otherwise int) int {
	if v == nil {
		return otherwise
	}
	return *v
}

// consumerSetting has what each setting does.
var consumerSetting = map[string]func(s *Settings, value string) error{
	"consumer.id":                   func(s *Settings, v string) error { s.Config.ID = v; return nil },
	"auto.offset.reset":             func(s *Settings, v string) error { s.Config.Reset = ResetPolicy(v); return nil },
	"isolation.level":               func(s *Settings, v string) error { s.Config.Isolation = IsolationLevel(v); return nil },
	"partition.assignment.strategy": func(s *Settings, v string) error { s.Config.Strategies = StrategyNames(v); return nil },
	"zookeeper.session.timeout.ms":  func(s *Settings, v string) error { return milliseconds(&s.Config.SessionTimeout, v) },
	"auto.commit.interval.ms":       func(s *Settings, v string) error { return milliseconds(&s.Config.CommitInterval, v) },
	"auto.commit.enable":            func(s *Settings, v string) error { return opposite(&s.Config.ManualCommit, v) },
	"exclude.internal.topics":       func(s *Settings, v string) error { return opposite(&s.Config.IncludeInternal, v) },
	"rebalance.max.retries":         func(s *Settings, v string) error { return number(&s.maxRetries, v, 0, 1<<20) },
	"rebalance.backoff.ms":          func(s *Settings, v string) error { return number(&s.backoff, v, 1, 1<<30) },
	"queued.max.message.chunks":     func(s *Settings, v string) error { return number(&s.chunks, v, 1, 1<<10) },
	"fetch.message.max.bytes": func(s *Settings, v string) error {
		var n *int
		if err := number(&n, v, 1, 1<<30); err != nil {
			return err
		}
		s.Config.FetchBytes = *n
		return nil
	},
	"max.decompressed.batch.bytes": func(s *Settings, v string) error {
		var n *int
		if err := number(&n, v, 1, math.MaxInt); err != nil {
			return err
		}
		s.Config.MaxBatchBytes = *n
		return nil
	},
	"num.streams": func(s *Settings, v string) error {
		var n *int
		if err := number(&n, v, 1, 1<<20); err != nil {
			return err
		}
		s.Streams = int32(*n)
		return nil
	},
	"offsets.storage": func(s *Settings, v string) error {
		switch strings.ToLower(v) {
		case "registry", "zookeeper":
			s.Config.Storage = offsets.InRegistry
		case "kafka":
			s.Config.Storage = offsets.InTopic
		default:
			return cmdline.WrongUse("want registry (alias zookeeper) or kafka")
		}
		return nil
	},
	"dual.commit.enabled": func(s *Settings, v string) error {
		var off bool
		if err := opposite(&off, v); err != nil {
			return err
		}
		dual := !off
		s.Config.Dual = &dual
		return nil
	},
	"offsets.channel.backoff.ms":        func(s *Settings, v string) error { return milliseconds(&s.Config.ChannelBackoff, v) },
	"offsets.channel.socket.timeout.ms": func(s *Settings, v string) error { return milliseconds(&s.Config.ChannelTimeout, v) },
	"offsets.commit.max.retries": func(s *Settings, v string) error {
		var n *int
		if err := number(&n, v, 0, 1<<20); err != nil {
			return err
		}
		s.Config.CommitRetries = *n
		if *n == 0 {
			s.Config.CommitRetries = -1 // none; 0 is the default there
		}
		return nil
	},
}

// list takes a list with commas apart.
func list(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return r == ',' || r == ' ' })
}

func milliseconds(d *time.Duration, value string) error {
	n, err := strconv.ParseInt(value, 10, 32)
	if err != nil || n <= 0 {
		return cmdline.WrongUse("want a number of milliseconds above 0")
	}
	*d = time.Duration(n) * time.Millisecond
	return nil
}

// opposite sets v to what the value does not say.
func opposite(v *bool, value string) error {
	switch strings.ToLower(value) {
	case "true":
		*v = false
	case "false":
		*v = true
	default:
		return cmdline.WrongUse("want true or false")
	}
	return nil
}

func number(v **int, value string, least, most int) error {
	n, err := strconv.Atoi(value)
	if err != nil || n < least || n > most {
		return fmt.Errorf("want a number from %d to %d", least, most)
	}
	*v = &n
	return nil
}
