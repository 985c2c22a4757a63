package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"github.com/muster-io/muster/registry"
)

const floorClaims = 4

// A floor is the least that a member can ask of etcd: a lease, a registration, a watch, one
// transaction of claims, and renewals. Its requests have no deadline, so it repeats none that is pending.
type floor struct {
	*crowd
	client *clientv3.Client
	group  string
	tally  *tally
	lease  clientv3.LeaseID // the latest one, or 0
}

func (c *crowd) runFloor(ctx context.Context, g group, t *tally) (err error) {
	cfg := clientv3.Config{Endpoints: c.endpoints(), DialTimeout: dialTimeout, Logger: zap.NewNop()}
	if c.profile != "" {
		if cfg.TLS, err = readLogin(c.profile); err != nil {
			return err
		}
	}
	f := &floor{crowd: c, group: g.name, tally: t}
	if f.client, err = clientv3.New(cfg); err != nil {
		return err
	}
	defer f.client.Close()
	for ctx.Err() == nil {
		if err := f.runSession(ctx); err != nil {
			c.log.Warn("cannot join", "group", g.name, "err", err)
			time.Sleep(200 * time.Millisecond)
		}
	}
	return ctx.Err()
}

// readLogin returns the certificate, the key and the CAs that a profile contains.
func readLogin(profile string) (*tls.Config, error) {
	text, err := os.ReadFile(profile)
	if err != nil {
		return nil, err
	}
	pair, err := tls.X509KeyPair(text, text)
	cfg := &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: x509.NewCertPool()}
	cfg.RootCAs.AppendCertsFromPEM(text)
	return cfg, err
}

// replaceLease revokes the former lease first, since its owner keys may have outlived an outage.
func (f *floor) replaceLease(ctx context.Context) error {
	if f.lease != 0 {
		// The read waits for a leader. A write that an election drops would fail only after 7 s.
		if _, err := f.client.Get(ctx, "/consumers/"+f.group); err != nil {
			return err
		}
		if _, err := f.client.Revoke(ctx, f.lease); err != nil && !errors.Is(err, rpctypes.ErrLeaseNotFound) {
			return err
		}
	}
	granted, err := f.client.Grant(ctx, int64(f.session.Seconds()))
	if err == nil {
		f.lease = granted.ID
	}
	return err
}

// runSession joins the group, and returns nil when the lease is lost.
func (f *floor) runSession(ctx context.Context) error {
	var renewing sync.WaitGroup
	defer renewing.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if err := f.replaceLease(ctx); err != nil {
		return err
	}
	renewing.Go(func() {
		defer cancel()
		f.renewLease(ctx)
	})
	dir, id := "/consumers/"+f.group, f.group+"_floor"
	record := fmt.Sprintf(`{"version":1,"subscription":{%q:1},"pattern":"static","timestamp":"1"}`, f.topic)
	if _, err := f.client.Put(ctx, dir+"/ids/"+id, record, clientv3.WithLease(f.lease)); err != nil {
		return err
	}
	f.tally.register(id, registry.LeaseID(f.lease))
	f.client.Watch(ctx, dir+"/ids/", clientv3.WithPrefix())
	var partitions []registry.Partition
	var free []clientv3.Cmp
	var claims []clientv3.Op
	for n := range int32(floorClaims) {
		p := registry.Partition{Topic: f.topic, Home: 1, Number: n}
		key := dir + "/owners/" + p.Topic + "/" + p.Name()
		partitions = append(partitions, p)
		free = append(free, clientv3.Compare(clientv3.CreateRevision(key), "=", 0))
		claims = append(claims, clientv3.OpPut(key, id+"-0", clientv3.WithLease(f.lease)))
	}
	res, err := f.client.Txn(ctx).If(free...).Then(claims...).Commit()
	if err != nil {
		return err
	}
	if !res.Succeeded {
		return errors.New("the partitions have another owner")
	}
	for _, p := range partitions {
		f.tally.claim(p)
		defer f.tally.lose(p)
	}
	<-ctx.Done()
	return nil
}

// renewLease returns when the lease or its stream is lost. The client's own KeepAlive would be an unsteady
// measure: it renews up to 500 ms late, and repeats a pending renewal twice a second.
func (f *floor) renewLease(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	deadline := time.AfterFunc(f.session, cancel)
	defer deadline.Stop()
	stream, err := pb.NewLeaseClient(f.client.ActiveConnection()).LeaseKeepAlive(ctx)
	if err != nil {
		return
	}
	// The first renewal goes at once, because a crowded etcd answers a grant late.
	for due := time.Tick(f.session / 3); ; {
		_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: int64(f.lease)}) // Recv reports the error too
		if res, err := stream.Recv(); err != nil || res.TTL <= 0 {
			return
		}
		deadline.Reset(f.session)
		select {
		case <-due:
		case <-ctx.Done():
			return
		}
	}
}
