package connect

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"strconv"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// ForwardFlag is the flag of a command that works from outside the cluster's network.
func ForwardFlag() cli.Flag {
	return &cli.StringSliceFlag{Name: "forward", Config: cmdline.Trimmed(), Usage: "reach the cluster through a port-forward to one daemon, at `HOST[:ETCD_PORT,KAFKA_PORT]`; " +
		"the ports are 2379 and 9092 by default; repeat it for more daemons"}
}

// A Forward has the local addresses that lead to the two ports of one daemon.
type Forward struct{ Etcd, Kafka string }

// CheckForward is the advice for a forward that leads nowhere, or elsewhere.
const CheckForward = "check that the forward runs, and that no other program has its local ports; name other ports with --forward HOST:ETCD_PORT,KAFKA_PORT"

// forwardForm matches a name or an address, and up to two ports. A number alone is a port that lacks its host.
var forwardForm = regexp.MustCompile(`^(?:\[([^\]]+)\]|([\w.-]*[A-Za-z.][\w.-]*))(?::(\d+)(?:,(\d+))?)?$`)

func parseForward(text string) (Forward, error) {
	wrong := cmdline.WrongUse("--forward %.80q: want HOST or HOST:ETCD_PORT,KAFKA_PORT, such as 127.0.0.1 or 127.0.0.1:12379,19092", text)
	if ip, err := netip.ParseAddr(text); err == nil && ip.Is6() {
		text = "[" + text + "]"
	}
	m := forwardForm.FindStringSubmatch(text)
	if m == nil {
		return Forward{}, wrong
	}
	host, ports := m[1]+m[2], []string{"2379", "9092"}
	for i, port := range m[3:] {
		if port == "" {
			continue
		}
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
			return Forward{}, wrong
		}
		ports[i] = port
	}
	return Forward{Etcd: net.JoinHostPort(host, ports[0]), Kafka: net.JoinHostPort(host, ports[1])}, nil
}

// applyForwards returns the command's forwards, and makes each endpoint lead to the first. The endpoints keep
// their names, so TLS passes only for an endpoint whose host is in the certificate of the daemon behind the forward.
func applyForwards(c *cli.Command, o *etcdclient.Options) (forwards []Forward, _ error) {
	for _, text := range c.StringSlice("forward") {
		f, err := parseForward(strings.TrimSpace(text))
		if err != nil {
			return nil, err
		}
		forwards = append(forwards, f)
	}
	if len(forwards) > 0 {
		o.Addresses = map[string]string{}
		for _, endpoint := range o.Endpoints {
			o.Addresses[endpoint] = forwards[0].Etcd
		}
	}
	return forwards, nil
}

// explainForward adds the forward, or the flag for one, to the error of an etcd that is out of reach.
func explainForward(c *cli.Command, forwards []Forward, err error) error {
	switch {
	case cmdline.FindFlag(c, "forward") == nil, !errors.Is(err, registry.ErrUnreachable):
		return err
	case len(forwards) > 0:
		err = fmt.Errorf("through the forward at %s: %w; %s", forwards[0].Etcd, err, CheckForward)
	default:
		err = fmt.Errorf("%w; from outside the cluster's network, use --forward", err)
	}
	// A daemon tells which etcd it uses only after a login, whose key is in the registry.
	return fmt.Errorf("%w; if the daemons use an external etcd, this command is not for their cluster", err)
}
