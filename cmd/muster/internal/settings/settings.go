// Package settings turns the daemon's settings into flags, including the logins and the port that
// tools have too.
package settings

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/internal/access"
)

// Flag returns the flag for a setting of the daemon, with its environment variables.
func Flag(s broker.Setting, vars []string) cli.Flag {
	name := s.Flag
	switch value := s.Default.(type) {
	case bool:
		return &cli.BoolFlag{Name: name, Sources: cli.EnvVars(vars...), Usage: s.Help, DefaultText: s.DefaultText, Value: value}
	case int64:
		return &cli.Int64Flag{Name: name, Sources: cli.EnvVars(vars...), Usage: s.Help, DefaultText: s.DefaultText, Value: value}
	case time.Duration:
		return &cli.DurationFlag{Name: name, Sources: cli.EnvVars(vars...), Usage: s.Help, DefaultText: s.DefaultText, Value: value}
	case string:
		return &cli.StringFlag{Name: name, Sources: cli.EnvVars(vars...), Usage: s.Help, DefaultText: s.DefaultText, Value: value}
	case []string:
		if !s.Repeated {
			return &cli.StringFlag{Name: name, Sources: cli.EnvVars(vars...), Usage: s.Help, DefaultText: s.DefaultText, Value: strings.Join(value, ",")}
		}
	}
	// The flags of listeners, networks and topic settings may be repeated.
	return &cli.StringSliceFlag{Name: name, Config: cmdline.Trimmed(), Sources: cli.EnvVars(vars...), Usage: s.Help, DefaultText: s.DefaultText}
}

// Read copies the flags that Flag has made into their fields.
func Read(c *cli.Command, settings []broker.Setting) error {
	for _, s := range settings {
		if s.DefaultText != "" && !c.IsSet(s.Flag) {
			continue
		}
		value, err := settingValue(c, s)
		if err = cmp.Or(err, s.Set(value)); err != nil {
			return err
		}
	}
	return nil
}

// settingValue returns the value of a setting's flag in the type of its default.
func settingValue(c *cli.Command, s broker.Setting) (any, error) {
	switch s.Default.(type) {
	case []string:
		if s.Repeated {
			return cmdline.ListItems(strings.Join(c.StringSlice(s.Flag), " ")), nil
		}
		return cmdline.ListItems(c.String(s.Flag)), nil
	case []netip.Prefix:
		return ParseNetworks(s.Flag, c.StringSlice(s.Flag))
	case map[string]string:
		return TopicDefaults(c.StringSlice(s.Flag))
	}
	return c.Value(s.Flag), nil
}

// TopicDefaults reads --topic-config. Settings come one by one or with commas between
// them; the comma in cleanup.policy=compact,delete belongs to the value.
func TopicDefaults(given []string) (map[string]string, error) {
	list, err := splitTopicDefaults(given)
	config := map[string]string{}
	for _, s := range list {
		config[s.name] = s.value
	}
	return config, err
}

// CheckTopicDefaults refuses two values for one setting. It is for the command line, before a file has added the
// settings that the line may override.
func CheckTopicDefaults(given []string) error {
	list, _ := splitTopicDefaults(given) // TopicDefaults reports the error
	for i, s := range list {
		for _, earlier := range list[:i] {
			if earlier.name == s.name && earlier.value != s.value {
				return cmdline.Contradiction("--topic-config "+s.name+"="+earlier.value, s.name+"="+s.value)
			}
		}
	}
	return nil
}

type topicDefault struct{ name, value string }

func splitTopicDefaults(given []string) (list []topicDefault, _ error) {
	for _, text := range given {
		for i, part := range strings.Split(text, ",") {
			name, value, ok := strings.Cut(part, "=")
			name = strings.TrimSpace(name)
			switch {
			case ok && name != "":
				list = append(list, topicDefault{name, strings.TrimSpace(value)})
			case !ok && i > 0:
				list[len(list)-1].value += "," + name
			default:
				return nil, fmt.Errorf("--topic-config %q: want NAME=VALUE", text)
			}
		}
	}
	return list, nil
}

// ParseNetworks reads a flag's networks and single addresses, separated by commas or spaces.
func ParseNetworks(flag string, given []string) ([]netip.Prefix, error) {
	var networks []netip.Prefix
	for _, text := range cmdline.ListItems(strings.Join(given, " ")) {
		network, err := access.ParseNetwork(text)
		if err != nil {
			return nil, fmt.Errorf("--%s %w", flag, err)
		}
		networks = append(networks, network)
	}
	return networks, nil
}
