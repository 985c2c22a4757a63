package profile

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/clusterdir"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/internal/inspect/advice"
	"github.com/muster-io/muster/registry"
)

// Commands returns the commands that reach the registry as this one does.
func Commands(c *cli.Command) (commands advice.Commands) {
	if c.String("profile") != os.Getenv(cmdline.Env("profile")) && c.String("etcd-endpoints") != "" {
		commands = commands.With("profile", c.String("profile"))
	}
	if p := Of(c); p != nil {
		for _, flag := range profileFlags {
			if value := c.String(flag); value != p[flag] {
				if flag == "etcd-endpoints" {
					value = publicEndpoints(value)
				}
				commands = commands.With(flag, value)
			}
		}
		return commands
	}
	if isDaemon := c.String("data-dir") != ""; isDaemon && c.String("config") != "" {
		commands.Config = c.String("config")
		file := filepath.Join(filepath.Dir(commands.Config), clusterdir.NodeProfile)
		if _, err := os.Stat(file); err == nil {
			return commands.With("profile", file)
		}
	}
	isTool := c.String("etcd-endpoints") != ""
	add := func(flag, value, byDefault string, normalize func(string) string) {
		value = normalize(value)
		inherited := normalize(cmp.Or(os.Getenv(cmdline.Env(flag)), byDefault))
		// A tool's advice runs in the same environment, and a daemon's advice may not. A flag
		// that overrides its variable is needed even if it has the default value.
		implied := value == inherited && (isTool || value == byDefault)
		if value != "" && !implied {
			commands = commands.With(flag, value)
		}
	}
	endpoints := cmp.Or(c.String("etcd-endpoints"), c.String("etcd-external"), c.String("etcd-advertise-client"), localEndpoint(c))
	add("etcd-endpoints", endpoints, DefaultEndpoint, publicEndpoints)
	if endpoints != "" {
		add("registry-root", c.String("registry-root"), "/", plainRoot)
	}
	if !isTool { // a daemon's login is not its operator's
		return commands
	}
	for _, flag := range []string{"etcd-user", "etcd-password-file", "etcd-cacert", "etcd-cert", "etcd-key"} {
		add(flag, c.String(flag), "", func(value string) string { return value })
	}
	return commands
}

func publicEndpoints(value string) string { return advice.Endpoints(strings.Split(value, ",")) }

// plainRoot returns a value of --registry-root in its usual form, or "" if the value is invalid.
func plainRoot(value string) string {
	root, err := registry.ParseRoot(value)
	if err != nil {
		return ""
	}
	return root.String()
}

// localEndpoint returns where the tools on a node find its embedded etcd. No certificate is for a wildcard.
func localEndpoint(c *cli.Command) string {
	return strings.NewReplacer("//0.0.0.0:", "//127.0.0.1:", "//[::]:", "//[::1]:").Replace(c.String("etcd-listen-client"))
}

// The flags by which every client command finds the registry.
func RegistryFlags(endpoints string) []cli.Flag {
	flags := []cli.Flag{
		&cli.StringFlag{Name: "etcd-user", Sources: cli.EnvVars(cmdline.Env("etcd-user")), Usage: "user name for etcd"},
		&cli.StringFlag{Name: "etcd-password-file", Sources: cli.EnvVars(cmdline.Env("etcd-password-file")), Usage: "file with the password for etcd"},
		&cli.StringFlag{Name: "etcd-cacert", Sources: cli.EnvVars(cmdline.Env("etcd-cacert")), Usage: "PEM file of the CA that signed etcd's certificate; the embedded etcd verifies clients and peers with it"},
		&cli.StringFlag{Name: "etcd-cert", Sources: cli.EnvVars(cmdline.Env("etcd-cert")), Usage: "PEM file of the client certificate for etcd; the embedded etcd also uses it as its server certificate"},
		&cli.StringFlag{Name: "etcd-key", Sources: cli.EnvVars(cmdline.Env("etcd-key")), Usage: "PEM file of the private key for --etcd-cert"},
		&cli.StringFlag{Name: "registry-root", Sources: cli.EnvVars(cmdline.Env("registry-root")), Value: "/", Usage: "path prefix of all keys in etcd"},
	}
	if endpoints != "" {
		flags = append([]cli.Flag{profileFlag(), &cli.StringFlag{Name: "etcd-endpoints", Sources: cli.EnvVars(cmdline.Env("etcd-endpoints")), Value: endpoints,
			Usage: "`URL,…` of etcd; one is enough, the other members are learned from it"}}, flags...)
	}
	return append(flags, logFlag())
}

func logFlag() cli.Flag {
	return &cli.StringFlag{Name: "log-level", Sources: cli.EnvVars(cmdline.Env("log-level")), Value: "info", Usage: "lowest level logged to stderr: debug, info, warn or error"}
}

// DefaultEndpoint is the etcd of a daemon without settings.
const DefaultEndpoint = advice.DefaultEndpoint
