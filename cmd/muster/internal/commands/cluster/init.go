package cluster

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/clusterdir"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/settings"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/login"
)

var (
	// passedSetting matches the daemon's flags that muster cluster init takes too.
	passedSetting = regexp.MustCompile(`^(kafka|zookeeper-|listen-allow$|insecure$)`)
	// copiedFile matches those whose file goes into each node's folder. A token is renewed on the node.
	copiedFile = regexp.MustCompile(`-(config|cacert|cert|key|keytab|password-file|auth-file)$`)
)

func passedSettings(cfg *broker.Config) []broker.Setting {
	return slices.DeleteFunc(cfg.Settings(), func(s broker.Setting) bool { return !passedSetting.MatchString(s.Flag) })
}

func clusterDirFlags(more ...cli.Flag) []cli.Flag {
	return append([]cli.Flag{
		&cli.StringFlag{Name: "dir", Usage: "`DIR` with the cluster's CA, its profiles, and a folder for each node"},
		&cli.StringFlag{Name: "valid-for", Value: "365d", Usage: "`DURATION` of the new certificates, at most 3650d"},
	}, more...)
}

const stateFlag = "etcd-initial-cluster-state"

func clusterInitCommand() *cli.Command {
	flags := clusterDirFlags(
		&cli.StringFlag{Name: "name", Usage: "`NAME` of the cluster, which the status and the web page show"},
		&cli.StringSliceFlag{Name: "tls-san", Config: cmdline.Trimmed(), Usage: "one more `HOST` in each node's certificate, such as that of a load balancer"},
		&cli.StringFlag{Name: stateFlag, Value: "new", Usage: "`STATE` of the nodes: \"new\" or \"all\"; with either, empty nodes found a cluster only together"})
	flags = append(flags, portFlags()...)
	for _, s := range passedSettings(new(broker.Config)) {
		switch s.Flag {
		case "zookeeper-listen":
			s.Help = "`PORT` on which each node listens for ZooKeeper clients"
		case "listen-allow":
			s.DefaultText = "those of --zookeeper-allow"
		case "insecure":
			s.Help = "allow a password or token for Kafka without TLS"
		}
		flags = append(flags, settings.Flag(s, nil))
	}
	return &cli.Command{
		Name: "init", Usage: "write the settings, certificates and profiles of a new cluster with TLS, logins and ACLs", ArgsUsage: "HOST...",
		Description: "A node whose host is an IP address listens only there. The options for Kafka and ZooKeeper are those of\n" +
			"muster server, and each node's folder gets a copy of the files that they name. The later commands take the\n" +
			"ports from the nodes' folders.",
		Flags: flags, Action: initCluster,
	}
}

func clusterAddCommand() *cli.Command {
	return &cli.Command{
		Name: "add", Usage: "write the folder of a node that joins a running cluster, or that moves to another host", ArgsUsage: "HOST",
		Flags:  clusterDirFlags(&cli.StringFlag{Name: "replace", Usage: "take the place and the broker id of the node at `HOST`, even if it has been removed"}),
		Action: addNode,
	}
}

func clusterRenewCommand() *cli.Command {
	newCA := &cli.BoolFlag{Name: "new-ca", Usage: "sign with new CAs, if the old keys are lost and the certificates have expired; all daemons must restart"}
	return &cli.Command{Name: "renew", Usage: "issue new certificates for all nodes, admin.profile and viewer.profile", Flags: clusterDirFlags(newCA), Action: renewCluster}
}

func initCluster(_ context.Context, c *cli.Command) error {
	if err := cmp.Or(cmdline.Required(c, "name"), checkClusterDirFlags(c)); err != nil {
		return err
	}
	state := c.String(stateFlag)
	if state != "all" && state != "new" {
		return cmdline.WrongUse("--%s %.40q: want all or new, since the cluster does not exist yet", stateFlag, state)
	}
	d, err := clusterdir.New(c.String("dir"), c.String("name"), cmdline.ListItems(strings.Join(c.Args().Slice(), " ")), cmdline.CommaValues(c, "tls-san"))
	if err != nil {
		return cmdline.WrongUse("%w", err)
	}
	d.ValidFor = validity(c)
	ports, err := readPorts(c, d.Nodes)
	if err != nil {
		return cmdline.WrongUse("%w", err)
	}
	settings, err := nodeSettings(c, d.Nodes)
	if err != nil {
		return cmdline.WrongUse("%w", err)
	}
	if err := d.Init(ports, settings, state); err != nil {
		return err
	}
	w := c.Writer
	output.Say(w, "wrote cluster %s with %s to %s; keep that directory, and keep it secret", d.Name, safetext.Count(len(d.Nodes), "node"), d.Path)
	output.Say(w, "for hosts, copy each node's folder to its host, and start it there:")
	for _, n := range d.Nodes {
		output.Say(w, "  muster server --config %s", pathIn(d, n.Host, clusterdir.Config))
	}
	output.Say(w, "then check it with: muster status --profile %s", pathIn(d, clusterdir.AdminProfile))
	output.Say(w, "for containers or pods, go on with docs/deploy-containers.md instead")
	if c.IsSet("kafka-config") {
		output.Notice(c, "the folders have a copy of --kafka-config, but not of the stores or keytabs that it names; install those on each node")
	}
	if c.IsSet("zookeeper-listen") {
		output.Notice(c, "old consumers need a user for their network, and ACLs; see docs/secure.md#admit-old-consumers")
	}
	noticeEvenSize(c, d)
	return nil
}

// nodeSettings returns the flags that go into muster.conf. It refuses what the daemons would refuse.
func nodeSettings(c *cli.Command, nodes []clusterdir.Node) (list []clusterdir.Setting, err error) {
	cfg := broker.DefaultConfig()
	if err := settings.Read(c, passedSettings(&cfg)); err != nil {
		return nil, err
	}
	var port string
	for _, s := range passedSettings(&cfg) {
		if !c.IsSet(s.Flag) {
			continue
		}
		value := fmt.Sprint(c.Value(s.Flag))
		switch s.Flag {
		case "listen-allow", "zookeeper-allow":
			value = strings.Join(cmdline.CommaValues(c, s.Flag), ",")
		case "zookeeper-listen":
			n, err := readPort(c, zooKeeperPort)
			if err != nil {
				return nil, err
			}
			port = strconv.Itoa(n)
			value = "HOST:" + port
		}
		list = append(list, clusterdir.Setting{Name: s.Flag, Value: value, IsFile: copiedFile.MatchString(s.Flag)})
		if s.Flag == "zookeeper-allow" && !c.IsSet("listen-allow") { // old consumers fetch at the plain port
			list = append(list, clusterdir.Setting{Name: "listen-allow", Value: value})
		}
	}
	for _, n := range nodes {
		if port != "" {
			cfg.ZooKeeperListen = net.JoinHostPort(n.Host, port)
		}
		if err := cfg.ValidateNew(); err != nil {
			return nil, err
		}
	}
	_, err = login.ZooKeeper(cfg.ZooKeeperCredentials).Login()
	return list, err
}

// validity returns 0 if --valid-for is no duration.
func validity(c *cli.Command) time.Duration {
	if d, ok := cmdline.ParseAge(c.String("valid-for")); ok {
		return d
	}
	return 0
}

func checkClusterDirFlags(c *cli.Command) error {
	if d := validity(c); d < time.Second || d > clusterdir.MaxValidity {
		return cmdline.WrongUse("--valid-for %.40q: want a duration from 1s to %.0fd", c.String("valid-for"), clusterdir.MaxValidity.Hours()/24)
	}
	if c.IsSet("dir") && c.String("dir") == "" {
		return cmdline.WrongUse("--dir is empty")
	}
	return cmdline.Required(c, "dir")
}

func openClusterDir(c *cli.Command) (*clusterdir.Dir, error) {
	if err := checkClusterDirFlags(c); err != nil {
		return nil, err
	}
	d, err := clusterdir.Open(c.String("dir"))
	if err == nil {
		d.ValidFor = validity(c)
	}
	return d, err
}

func pathIn(d *clusterdir.Dir, names ...string) string {
	return safetext.ShellWord(filepath.Join(d.Path, filepath.Join(names...)))
}

func noticeEvenSize(c *cli.Command, d *clusterdir.Dir) {
	if n := len(d.Nodes); n%2 == 0 {
		output.Notice(c, "%d nodes survive no more failures than %d; use an odd number", n, n-1)
	}
}

const copyAgain = "copy the other nodes' folders and the profiles again, since they list all nodes; that needs no restart"

func addNode(_ context.Context, c *cli.Command) error {
	host, err := cmdline.OneArgument(c, "the node's host")
	if err != nil {
		return err
	}
	d, err := openClusterDir(c)
	if err != nil {
		return err
	}
	former, hostWasNode := d.FindRemoved(host)
	_, replacesRemoved := d.FindRemoved(c.String("replace"))
	n, err := d.Add(host, c.String("replace"))
	if err != nil {
		return err
	}
	w := c.Writer
	output.Say(w, "wrote %s for daemon %d of cluster %s", pathIn(d, n.Host), n.ID, d.Name)
	switch {
	case replacesRemoved:
		output.Say(w, "it joins etcd anew, so its data directory must have no etcd folder")
	case c.IsSet("replace"):
		output.Say(w, "stop the old daemon and move its data directory; if that is lost and its member is not removed yet, run: muster cluster remove %s --profile %s",
			n.Member(), pathIn(d, clusterdir.AdminProfile))
	case hostWasNode:
		output.Notice(c, "that host had daemon %d, whose partitions stay offline; to give it that id again, run %s, and then %s",
			former.ID, d.Command("remove "+n.Host), d.Command("add "+n.Host+" --replace "+former.Member()))
	}
	if d.SignsEarly() {
		when := "when everybody has the new profiles and ca.pem"
		if d.Stage < clusterdir.ProfilesIssued {
			when = fmt.Sprintf("after stage 2 of %s, when everybody has the new files", d.Command("rotate-ca"))
		}
		output.Say(w, "the old CA's key is gone, so the new CA has signed its certificate: start it only %s", when)
	}
	output.Say(w, "while the cluster runs, copy the folder to its host and start it: muster server --config %s", pathIn(d, n.Host, clusterdir.Config))
	if c.IsSet("replace") {
		output.Say(w, copyAgain)
	} else {
		output.Say(w, "before that, copy the other nodes' folders and the profiles again, since they list all nodes; afterwards, restart each daemon that muster status names")
	}
	noticeEvenSize(c, d)
	return nil
}

func renewCluster(_ context.Context, c *cli.Command) error {
	d, err := salvageClusterDir(c)
	if err != nil {
		return err
	}
	if c.Bool("new-ca") {
		if err := d.ReplaceLostKeys(); err != nil {
			return err
		}
	}
	task, err := d.Renew()
	if err != nil {
		return err
	}
	w := c.Writer
	output.Say(w, "renewed the certificates of %s and both profiles until %s", safetext.Count(len(d.Nodes), "node"), time.Now().Add(d.ValidFor).UTC().Format(time.RFC3339))
	output.Say(w, "%s", task)
	if d.Stage != clusterdir.NoRotation {
		output.Say(w, "the CAs are being replaced: go on with %s", d.Command("rotate-ca"))
	}
	return nil
}

// salvageClusterDir is openClusterDir for a command that works with only the nodes' folders.
func salvageClusterDir(c *cli.Command) (*clusterdir.Dir, error) {
	if err := cmp.Or(cmdline.NoArguments(c), checkClusterDirFlags(c)); err != nil {
		return nil, err
	}
	d, err := clusterdir.Salvage(c.String("dir"))
	if err == nil {
		d.ValidFor = validity(c)
	}
	return d, err
}
