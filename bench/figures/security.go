package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	aclCount         = 10_000
	targetACLRate    = 0.95 // of the rate with --acls off
	targetRevocation = 100  // ms

	// measuredUser has the network of loopback, and is no super user.
	measuredUser = "figures"
)

var securityParts = []part{
	{"acls", (*bench).measureACLs},
	{"tls", (*bench).measureTLS},
	{"revoke", (*bench).measureRevocation},
	{"silent", (*bench).measureSilent},
}

func (b *bench) measureSecurity(ctx context.Context) error {
	return b.runParts(ctx, "security", securityParts)
}

type acl = kmsg.CreateACLsRequestCreation

// allow returns a literal ACL of measuredUser.
func allow(op kmsg.ACLOperation, kind kmsg.ACLResourceType, name string) acl {
	return acl{Principal: "User:" + measuredUser, Host: "*", Operation: op, PermissionType: kmsg.ACLPermissionTypeAllow,
		ResourceType: kind, ResourceName: name, ResourcePatternType: kmsg.ACLResourcePatternTypeLiteral}
}

// The loads have long names, because a decision takes a step for each place where an ACL branches off.
const (
	guardedTopic  = "shop.orders.eu-central.created.v1"
	guardedGroups = "shop.orders.eu-central.billing"
)

// manyACLs returns the rights of the loads, and ACLs whose names nearly match theirs.
func manyACLs() []acl {
	groups := allow(kmsg.ACLOperationRead, kmsg.ACLResourceTypeGroup, guardedGroups)
	groups.ResourcePatternType = kmsg.ACLResourcePatternTypePrefixed
	all := []acl{groups, allow(kmsg.ACLOperationAll, kmsg.ACLResourceTypeTopic, guardedTopic)}
	for i := len(all); i < aclCount; i++ {
		a := allow(kmsg.ACLOperationAll, kmsg.ACLResourceTypeTopic, guardedTopic[:i%29]+strconv.Itoa(i))
		if i%3 == 0 {
			a.ResourceType = kmsg.ACLResourceTypeGroup
		}
		if i%7 == 0 {
			a.PermissionType = kmsg.ACLPermissionTypeDeny
		}
		if i/10%2 == 0 {
			a.ResourcePatternType = kmsg.ACLResourcePatternTypePrefixed
		}
		switch i % 10 {
		case 0:
			a.Principal = "User:*"
		case 1, 2, 3, 4:
			a.Principal = fmt.Sprint("User:service-", i%1000)
		}
		all = append(all, a)
	}
	return all
}

// storeACLs creates measuredUser and manyACLs, and checks that the daemon enforces them.
func (d *daemon) storeACLs(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	links, err := dialLinks(ctx, d.kafka, 1)
	if err != nil {
		return err
	}
	for _, command := range [][]string{
		{"users", "create", measuredUser, "--network", "127.0.0.0/8"},
		{"acls", "create", "--user", measuredUser, "--operation", "alter", "--cluster"},
		{"acls", "create", "--user", measuredUser, "--operation", "all", "--topic", guardedTopic},
	} {
		if err := d.b.call(ctx, command[0], d.client(command...)...); err != nil {
			return err
		}
	}
	if err := awaitRight(ctx, links, guardedTopic, true); err != nil {
		return err
	}
	for chunk := range slices.Chunk(manyACLs(), 500) {
		if err := links[0].createACLs(chunk...); err != nil {
			return err
		}
	}
	return awaitRight(ctx, links, "forbidden", false)
}

func (l *link) createACLs(acls ...acl) error {
	resps, err := exchange[*kmsg.CreateACLsResponse](l, &kmsg.CreateACLsRequest{Version: 3, Creations: acls})
	if err != nil {
		return err
	}
	for _, r := range resps[0].Results {
		err = cmp.Or(err, kerr.ErrorForCode(r.ErrorCode))
	}
	return err
}

func (l *link) deleteACL(a acl) error {
	resps, err := exchange[*kmsg.DeleteACLsResponse](l, &kmsg.DeleteACLsRequest{Version: 3, Filters: []kmsg.DeleteACLsRequestFilter{{
		Principal: &a.Principal, Host: &a.Host, Operation: a.Operation, PermissionType: a.PermissionType,
		ResourceType: a.ResourceType, ResourceName: &a.ResourceName, ResourcePatternType: a.ResourcePatternType}}})
	if err != nil {
		return err
	}
	return kerr.ErrorForCode(resps[0].Results[0].ErrorCode)
}

// awaitRight asks for a topic's metadata until each connection has the right to it, or has not.
func awaitRight(ctx context.Context, links []*link, topic string, want bool) error {
	return together(len(links), func(i int) error {
		return until(ctx, time.Millisecond, startLimit, fmt.Sprintf("the right to %s becomes %t", topic, want), func() (bool, error) {
			resps, err := exchange[*kmsg.MetadataResponse](links[i], &kmsg.MetadataRequest{Version: 9, Topics: []kmsg.MetadataRequestTopic{{Topic: &topic}}})
			return err == nil && (resps[0].Topics[0].ErrorCode != kerr.TopicAuthorizationFailed.Code) == want, err
		})
	})
}

// aclTurn is short, so that the machine's speed changes little from one turn to the next.
const aclTurn = 100 * time.Millisecond

var aclContest = contest{"security", "enforce : off", targetACLRate}

func (b *bench) aclLoads(ctx context.Context) []*pairedLoad {
	requests := func(produce bool) func(*store) (float64, error) {
		return func(s *store) (float64, error) {
			l := load{address: s.address, version: 2, topic: guardedTopic, connections: 16, groups: 16, partitions: 1, of: 16, prefix: guardedGroups, produce: produce}
			if err := l.warm(ctx); err != nil {
				return 0, err
			}
			r, err := l.run(aclTurn, 0)
			return r.rate(), err
		}
	}
	return []*pairedLoad{
		{name: "commits", unit: "1/s", rounds: 12, turn: requests(false)},
		{name: "produce, single records", unit: "1/s", rounds: 12, turn: requests(true)},
		{name: "produce, batches", unit: "MB/s", rounds: 6, turn: func(s *store) (float64, error) {
			r, err := b.move(ctx, s, guardedTopic, transfer{size: 100, partitions: 16}, "produce", "-warm", "50ms", "-long", (2 * aclTurn).String())
			return r.Bytes / r.Seconds / 1e6, err
		}},
	}
}

// measureACLs takes new daemons for each run, because two processes of one program can differ for life.
func (b *bench) measureACLs(ctx context.Context) error {
	if _, err := b.goBuild(ctx, "bench", "./transfer"); err != nil {
		return err
	}
	loads := b.aclLoads(ctx)
	for run := range b.runs {
		if err := b.compareModes(ctx, run, loads); err != nil {
			return err
		}
	}
	for _, l := range loads {
		b.conclude(aclContest, l)
	}
	return nil
}

func (b *bench) compareModes(ctx context.Context, run int, loads []*pairedLoad) error {
	var stores []*store
	for _, mode := range []string{"off", "enforce"} {
		p, err := freePorts()
		if err != nil {
			return err
		}
		dir := filepath.Join(b.dir, fmt.Sprint("acls-", mode, run))
		d, err := b.startDaemon(ctx, dir, p, "--acls", mode)
		if err != nil {
			return err
		}
		defer d.Kill()
		if mode == "enforce" {
			if err := d.storeACLs(ctx); err != nil {
				return fmt.Errorf("store ACLs: %w", err)
			}
		}
		s := &store{name: "--acls " + mode, address: d.kafka, server: d.process, logs: filepath.Join(dir, "logs")}
		// Syncs would hide the cost of the checks.
		if err := s.create(ctx, guardedTopic, 16, flushNever); err != nil {
			return err
		}
		stores = append(stores, s)
	}
	for _, l := range loads {
		if err := b.alternate(aclContest, l, stores); err != nil {
			return fmt.Errorf("%s: %w", l.name, err)
		}
	}
	return errors.Join(stores[0].discard(ctx, guardedTopic), stores[1].discard(ctx, guardedTopic))
}

// measureRevocation takes a right away, through each daemon in turn, until all three refuse an
// open connection.
func (b *bench) measureRevocation(ctx context.Context) error {
	return b.withEmptyCluster(ctx, []string{"--acls", "enforce"}, func(ctx context.Context, c *cluster) error {
		if err := c.daemons[0].storeACLs(ctx); err != nil {
			return fmt.Errorf("store ACLs: %w", err)
		}
		var admins, clients []*link
		for _, d := range c.daemons {
			links, err := dialLinks(ctx, d.kafka, 2)
			if err != nil {
				return err
			}
			admins, clients = append(admins, links[0]), append(clients, links[1])
		}
		right := allow(kmsg.ACLOperationRead, kmsg.ACLResourceTypeTopic, "revoked")
		timed := func(f *figure, revoke func() error) error {
			if err := admins[0].createACLs(right); err != nil {
				return err
			}
			if err := awaitRight(ctx, clients, right.ResourceName, true); err != nil {
				return err
			}
			began := time.Now()
			if err := revoke(); err != nil {
				return err
			}
			err := awaitRight(ctx, clients, right.ResourceName, false)
			f.add(ms(time.Since(began)))
			return err
		}
		for i := range 30 * b.runs {
			f := b.figure("security", "revocation, from sending DeleteAcls", "ms").target(targetRevocation)
			if err := timed(f, func() error { return admins[i%3].deleteACL(right) }); err != nil {
				return err
			}
		}
		for i := range b.runs {
			command := c.daemons[i%3].client("acls", "delete", "--user", measuredUser, "--operation", "read", "--topic", right.ResourceName)
			f := b.figure("security", "revocation, from starting muster acls delete", "ms")
			if err := timed(f, func() error { return b.call(ctx, "acls", command...) }); err != nil {
				return err
			}
		}
		return nil
	})
}
