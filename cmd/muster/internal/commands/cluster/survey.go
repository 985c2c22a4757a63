package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/accessclient"
	"github.com/muster-io/muster/cmd/muster/internal/clusterdir"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/internal/kafka/checkup"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

// A survey says which CAs the daemons trust, and why the others have not told. The ids are sorted.
type survey struct {
	trust       clusterdir.Daemons
	external    []int32 // use --etcd-external, and so have no CAs
	unforwarded []int32 // run, but no --forward leads to them
	down        []int32
}

func (s survey) noticeUnchecked(c *cli.Command) {
	if len(s.unforwarded) > 0 {
		output.Notice(c, "the CAs of daemon %s are not checked, since no forward leads there; if they should differ, the cluster's status says so", safetext.Ranges(s.unforwarded))
	}
	if len(s.down) > 0 {
		output.Notice(c, "daemon %s is down, so its CAs are not checked", safetext.Ranges(s.down))
	}
}

// withDaemons runs a command that issues certificates for a running cluster. advice is for a daemon that is out of reach.
func withDaemons(ctx context.Context, c *cli.Command, d *clusterdir.Dir, advice string, f func(context.Context, *accessclient.Client, survey) error) error {
	return connect.WithinCallLimit(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		if err := cl.RequireAdministrator(ctx); err != nil {
			return err
		}
		d.Reach = []clusterdir.Setting{{Name: "etcd-endpoints", Value: c.String("etcd-endpoints")}}
		if cl.Root != "" {
			d.Reach = append(d.Reach, clusterdir.Setting{Name: "registry-root", Value: cl.Root.String()})
		}
		found, err := askDaemons(ctx, cl, advice)
		if err != nil {
			return err
		}
		for _, id := range found.external {
			output.Notice(c, "daemon %d has no member of etcd, so its files are not checked: install them like those of the nodes", id)
		}
		editor, err := accessclient.Load(ctx, cl)
		if err != nil {
			return err
		}
		return f(ctx, editor, found)
	})
}

// askDaemons asks all daemons that run, or only those behind the command's forwards if it has any.
func askDaemons(ctx context.Context, cl *connect.Client, advice string) (survey, error) {
	m, err := daemons.Read(ctx, cl.Store, cl.Root)
	if err != nil || len(m.Registered) == 0 {
		return survey{}, cmp.Or(err, registry.ErrNoBroker)
	}
	dialer := cl.Dialer
	if len(cl.Forwards) > 0 {
		advice = connect.CheckForward
		if dialer.Redirects, err = identifyForwards(ctx, cl, m.Registered); err != nil {
			return survey{}, err
		}
	}
	s := survey{trust: clusterdir.Daemons{}}
	for _, id := range slices.Sorted(maps.Keys(m.Expected)) {
		rec, runs := m.Registered[id]
		if !runs {
			s.down = append(s.down, id)
			continue
		}
		if len(cl.Forwards) > 0 && dialer.Redirects[rec.Address()] == "" {
			s.unforwarded = append(s.unforwarded, id)
			continue
		}
		report, err := checkup.AskOnce(ctx, dialer, id, rec)
		switch {
		case err != nil:
			return survey{}, fmt.Errorf("ask daemon %d for its CAs: %w; %s", id, err, advice)
		case report.Trust.Cluster != "":
			s.trust[id] = report.Trust
		case report.ExternalEtcd:
			s.external = append(s.external, id)
		default:
			return survey{}, fmt.Errorf("daemon %d has no embedded etcd with TLS, or needs an upgrade", id)
		}
	}
	switch {
	case len(s.trust) > 0:
		return s, nil
	case len(s.unforwarded) > 0:
		return survey{}, errors.New("no daemon behind --forward has an embedded etcd with TLS")
	}
	return survey{}, errors.New("no daemon has an embedded etcd with TLS: the daemons use an external etcd, which knows neither profiles nor the cluster's CAs; " +
		"give each worker and agent a user in that etcd, as docs/deploy-etcd.md shows")
}

// identifyForwards returns the local address that leads to a daemon, by the daemon's advertised address.
func identifyForwards(ctx context.Context, cl *connect.Client, live map[int32]registry.BrokerRecord) (map[string]string, error) {
	var advertised []string
	for _, id := range slices.Sorted(maps.Keys(live)) {
		advertised = append(advertised, live[id].Address())
	}
	redirects := map[string]string{}
	for _, f := range cl.Forwards {
		address, err := kafkaclient.Identify(ctx, cl.Dialer, f.Kafka, advertised)
		if err != nil {
			return nil, fmt.Errorf("no daemon of this cluster answers through the forward at %s: %w; %s", f.Kafka, err, connect.CheckForward)
		}
		redirects[address] = f.Kafka
	}
	return redirects, nil
}
