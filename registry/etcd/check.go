package etcd

import (
	"errors"
	"fmt"
	"net"
	"slices"

	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/storage/datadir"

	"github.com/muster-io/muster/registry/etcdclient"
)

// CheckSettings returns the error with which [Start] would refuse the options, the certificates or the directory's
// owner. It changes nothing, and asks no other member. It also returns client as [Server.Reach] would.
func CheckSettings(o ServerOptions, known bool, client etcdclient.Options) (etcdclient.Options, error) {
	o.readOnly = true
	cfg, err := serverConfig(o)
	if err != nil {
		return client, err
	}
	_, others, err := founders(cfg)
	if err != nil {
		return client, err
	}
	if err := checkMemberDir(o); err != nil {
		return client, err
	}
	had, err := hasData(o.Dir)
	if err == nil && !had && len(others) == 0 {
		err = checkEmptyAndAlone(o, known)
	}
	if err == nil {
		_, err = o.copyTLS(cfg)
	}
	s := Server{Endpoint: ownEndpoint(cfg), listens: cfg.ListenClientUrls[0].Host}
	return s.Reach(client), err
}

// CheckStopped continues [CheckSettings] with the files and the ports, which a running member changes and holds.
func CheckStopped(o ServerOptions) error {
	cfg, err := serverConfig(o)
	if err != nil {
		return err
	}
	if _, err := checkFiles(o); err != nil {
		return err
	}
	for _, u := range slices.Concat(cfg.ListenClientUrls, cfg.ListenPeerUrls) {
		ln, err := net.Listen("tcp", u.Host)
		if err != nil {
			return explainStart(o, err)
		}
		defer ln.Close()
	}
	db, err := scanDatabase(datadir.ToBackendFileName(o.Dir))
	return errors.Join(unlessAbsent(err), CheckSize(o, len(db.members)))
}

// CheckSize continues [CheckSettings] with the number of members that the member's data has.
func CheckSize(o ServerOptions, members int) error {
	awaitsOthers := o.InitialClusterState == embed.ClusterStateFlagExisting || marked(o.Dir, markRecovered)
	return compareSizes(o, members, fmt.Sprintf("%d members", members), awaitsOthers)
}
