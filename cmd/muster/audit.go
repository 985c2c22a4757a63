package main

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/audit"
	"github.com/muster-io/muster/internal/pemfile"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcd"
)

// auditedCommands delete something, or set offsets.
var auditedCommands = []string{
	"topics delete", "groups delete", "offsets delete", "offsets reset", "offsets undo", "offsets import", "cutover copy-spout",
	"users delete", "acls delete", "registry delete", "registry repair", "brokers forget", "cluster remove",
}

// unauditedFlag matches the flags that say how to connect or print, and not what to change.
var unauditedFlag = regexp.MustCompile(`^(etcd-.*|kafka-.*|zookeeper-.*|.*password.*|profile|registry-root|log-level|output)$`)

// isAudited reports whether the command may have deleted or reset something before it ended with outcome.
func isAudited(c *cli.Context, outcome error) bool {
	_, wrong := errors.AsType[*usageError](outcome)
	onlyPlans := findFlag(c.Command, "execute") != nil && !c.Bool("execute")
	if wrong || onlyPlans || c.Bool("dry-run") {
		return false
	}
	name := strings.TrimPrefix(c.Command.HelpName, programName+" ")
	exportsToKafka := name == "offsets export" && c.IsSet("kafka")
	return exportsToKafka || slices.Contains(auditedCommands, name)
}

// recordCommand tells the daemons who has run an audited command. It never fails the command, which
// may be the one that makes room in a full etcd.
func (cl *client) recordCommand(c *cli.Context, login etcd.Options, outcome error) {
	if !cl.repaired && !isAudited(c, outcome) {
		return
	}
	record := audit.Command{Action: auditedLine(c), Principal: login.User, By: operator()}
	if login.User == "" && login.Cert != "" {
		if pair, err := pemfile.Pair("--etcd", login.Cert, login.Key); err == nil {
			record.Principal = pair.Leaf.Subject.CommonName
		}
	}
	if outcome != nil {
		record.Error = outcome.Error()
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(c.Context), callLimit) // an interrupted command counts too
	defer cancel()
	err := audit.Write(ctx, cl.store, cl.root, record)
	refused := outcome != nil && errors.Is(err, registry.ErrPermission)
	if err != nil && !refused {
		notice(c, "the daemons' logs may not show who ran this command: write %s: %v", audit.Key(cl.root), err)
	}
}

// auditedLine returns the command line, with the flags that came from the environment.
func auditedLine(c *cli.Context) string {
	words := []string{c.Command.HelpName}
	for _, argument := range c.Args().Slice() {
		words = append(words, safetext.ShellWord(argument))
	}
	for _, f := range c.Command.Flags {
		name := f.Names()[0]
		if !c.IsSet(name) || unauditedFlag.MatchString(name) {
			continue
		}
		values := c.StringSlice(name)
		if values == nil {
			values = []string{c.String(name)}
		}
		for _, v := range values {
			words = append(words, "--"+name+"="+safetext.ShellWord(v))
		}
	}
	return strings.Join(words, " ")
}
