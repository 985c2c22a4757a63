package connect

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/user"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/access/audit"
	"github.com/muster-io/muster/internal/base/pemfile"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// AuditedCommands delete something, set offsets, stop or move work, accept a danger, or change who may do what.
var AuditedCommands = []string{
	"topics delete", "groups delete", "offsets delete", "offsets reset", "offsets undo", "offsets import", "cutover copy-spout", "cutover accept",
	"groups pause", "groups resume", "groups drain",
	"users delete", "acls delete", "registry delete", "registry repair", "brokers forget", "cluster remove",
	"users create", "users alter", "users confirm", "acls create", "acls lower-mode",
	"profiles create", "profiles renew", "profiles revoke", "registry rotate-key", "cluster rotate-ca",
}

// unauditedFlag matches the flags that say how to connect or print, and not what to change.
var unauditedFlag = regexp.MustCompile(`^(etcd-.*|kafka-.*|zookeeper-.*|.*password.*|profile|forward|registry-root|log-level|output)$`)

func commandName(c *cli.Command) string {
	return strings.TrimPrefix(cmdline.FullName(c), cmdline.ProgramName+" ")
}

// isAccepting reports whether the command is one that changes the accepted findings, and does not only list them.
func isAccepting(c *cli.Command) bool {
	return commandName(c) == "cutover accept" && (c.IsSet("finding") || c.IsSet("former-topic"))
}

// isAudited reports whether the command may have deleted or reset something before it ended with outcome.
func isAudited(c *cli.Command, outcome error) bool {
	_, wrong := errors.AsType[*cmdline.UsageError](outcome)
	onlyPlans := cmdline.FindFlag(c, "execute") != nil && !c.Bool("execute")
	onlyLists := commandName(c) == "cutover accept" && !isAccepting(c)
	if wrong || onlyPlans || onlyLists || c.Bool("dry-run") {
		return false
	}
	name := commandName(c)
	exportsToKafka := name == "offsets export" && c.IsSet("kafka")
	return exportsToKafka || slices.Contains(AuditedCommands, name)
}

// RecordGroup audits the command for one group that a pattern has chosen. The record of the whole
// command has only the pattern, which does not tell later which groups it matched.
func (cl *Client) RecordGroup(ctx context.Context, c *cli.Command, group string, outcome error) {
	cl.recordCommand(ctx, c, []string{group}, outcome)
}

// recordCommand tells the daemons who has run an audited command. It never fails the command, which
// may be the one that makes room in a full etcd.
func (cl *Client) recordCommand(ctx context.Context, c *cli.Command, arguments []string, outcome error) {
	if !cl.Repaired && !isAudited(c, outcome) {
		return
	}
	login := cl.login
	record := audit.Command{Action: auditedLine(c, arguments), Principal: login.User, By: Operator()}
	if login.User == "" && login.Cert != "" {
		if pair, err := pemfile.Pair("--etcd", login.Cert, login.Key); err == nil {
			record.Principal = pair.Leaf.Subject.CommonName
		}
	}
	if outcome != nil {
		record.Error = outcome.Error()
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), CallLimit) // an interrupted command counts too
	defer cancel()
	err := audit.Write(ctx, cl.Store, cl.Root, record)
	refused := outcome != nil && errors.Is(err, registry.ErrPermission)
	if err != nil && !refused {
		output.Notice(c, "the daemons' logs may not show who ran this command: write %s: %v", audit.Key(cl.Root), err)
	}
}

// auditedLine returns the command line, with the flags that came from the environment.
func auditedLine(c *cli.Command, arguments []string) string {
	words := []string{cmdline.FullName(c)}
	for _, argument := range arguments {
		words = append(words, safetext.ShellWord(argument))
	}
	for _, f := range c.Flags {
		name := f.Names()[0]
		if !c.IsSet(name) || unauditedFlag.MatchString(name) {
			continue
		}
		values := c.StringSlice(name)
		if values == nil {
			values = []string{fmt.Sprint(c.Value(name))}
		}
		for _, v := range values {
			words = append(words, "--"+name+"="+safetext.ShellWord(v))
		}
	}
	return strings.Join(words, " ")
}

// Operator is who runs the command, for records.
func Operator() string {
	name, host := "unknown", "unknown"
	if u, err := user.Current(); err == nil {
		name = u.Username
	}
	if h, err := os.Hostname(); err == nil {
		host = h
	}
	return name + "@" + host
}
