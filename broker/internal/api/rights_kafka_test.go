//go:build integration

package api_test

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/reqtest"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
)

// twins are connections of the same user to Kafka and to Muster.
type twins [2]*reqtest.Conn

// rightsDuel compares Muster's answers with those of Kafka and its standard authorizer.
type rightsDuel struct {
	t        *testing.T
	rand     *rand.Rand
	admin    twins
	users    []twins
	versions map[kmsg.Key][]int16 // Kafka's
	suffix   string               // of the names of this round
	acls     []access.ACL
	barriers int
	counts   map[string]int
}

var twinKafka = flag.String("twin", "", "TestRightsAreKafkas: the plain and the SASL address of a Kafka whose ACLs and topics it may replace")

func TestRightsAreKafkas(t *testing.T) {
	plain, sasl, given := strings.Cut(*twinKafka, ",")
	if !given {
		t.Skip("the test of the same name in conformance starts a Kafka, and runs this one")
	}
	g := startGuarded(t, false)
	d := &rightsDuel{t: t, counts: map[string]int{}, admin: twins{reqtest.Dial(t, "127.0.0.2", plain), g.admin}}
	d.versions = d.admin[0].Versions()
	d.versions[kmsg.Produce] = d.versions[kmsg.Produce][3:]                  // Kafka only advertises the others
	d.admin[0].Must(reqtest.Usual(kmsg.InitProducerID, 0, reqtest.Target{})) // Kafka loads its ids
	for i, name := range []string{"alice", "bob"} {
		from := fmt.Sprint("127.0.0.", 3+i)
		g.addUser(t, name, from)
		user := twins{reqtest.Dial(t, from, sasl), reqtest.Dial(t, from, g.Address())}
		user[0].Must(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "PLAIN"})
		user[0].Must(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("\x00" + name + "\x00pw")})
		d.users = append(d.users, user)
	}
	// A broker of Kafka 4.4 loses a new password if the same request deletes the last one of its mechanism.
	for mechanism := int8(1); mechanism <= 2; mechanism++ {
		for _, c := range d.admin {
			c.Must(&kmsg.AlterUserSCRAMCredentialsRequest{Upsertions: []kmsg.AlterUserSCRAMCredentialsRequestUpsertion{
				{Name: "stays", Mechanism: mechanism, Iterations: 4096, Salt: []byte("salt"), SaltedPassword: make([]byte, 32*int(mechanism))}}})
		}
	}
	for _, seed := range soak.Seeds(t, soak.Rounds(5, 100)) {
		d.rand, d.suffix = rand.New(rand.NewPCG(seed, 0)), fmt.Sprint("-", seed)
		d.compareExamples()
		d.compareACLRequests()
		d.compareUserRequests()
	}
	for _, what := range slices.Sorted(maps.Keys(d.counts)) {
		t.Logf("%6d %s", d.counts[what], what)
	}
}

func drawn[T any](d *rightsDuel, from ...T) T { return from[d.rand.IntN(len(from))] }

func (d *rightsDuel) randomACL() access.ACL {
	a := access.ACL{Principal: drawn(d, "User:alice", "User:bob", "User:*"), Host: drawn(d, "*", "*", "*", "127.0.0.3", "127.0.0.4"),
		Operation: access.All + access.Operation(max(d.rand.IntN(13)-2, 0)), Deny: d.rand.IntN(6) == 0, Resource: access.Cluster()}
	if d.rand.IntN(6) > 0 {
		a.Type, a.Prefixed = drawn(d, access.TypeTopic, access.TypeGroup, access.TypeTransactionalID), d.rand.IntN(2) == 0
		a.Name = drawn(d, "*", "a", "ab", "a"+d.suffix, "ab"+d.suffix, "abc"+d.suffix)
	}
	return a
}

// settle waits until Kafka's broker has applied all that its controller has.
func (d *rightsDuel) settle() {
	d.barriers++
	marker := access.ACL{Principal: fmt.Sprint("User:barrier", d.barriers), Host: "*", Operation: access.Read, Resource: access.Topic("barrier")}
	req := reqtest.Usual(kmsg.DescribeACLs, 3, reqtest.Target{}).(*kmsg.DescribeACLsRequest)
	req.Principal = &marker.Principal
	for _, c := range d.admin {
		c.AddACLs(marker)
		c.Until(req, func(r kmsg.Response) bool { return len(r.(*kmsg.DescribeACLsResponse).Resources) > 0 })
	}
}

// compareExamples asks about a group with offsets, a group with a member, their topics, and names that do not exist.
func (d *rightsDuel) compareExamples() {
	d.acls = nil
	for range d.rand.IntN(80) {
		d.acls = append(d.acls, d.randomACL())
	}
	var targets [3][2]reqtest.Target
	for side, c := range d.admin {
		targets[0][side] = c.Prepare("a"+d.suffix, "ab"+d.suffix)
		live := c.Prepare("ab"+d.suffix, "a"+d.suffix)
		c.Until(reqtest.Join(live.Group, "member", "", live.Topic), reqtest.Assigns(live))
		targets[1][side], targets[2][side] = live, reqtest.Target{Topic: "abc" + d.suffix, Group: "abc" + d.suffix, ID: [16]byte{7}}
		c.SetACLs(d.acls...)
	}
	d.settle()
	for _, example := range reqtest.All() {
		if example.Private {
			continue
		}
		versions := example.Versions(d.versions)
		for i, at := range targets {
			version := drawn(d, versions...)
			reqs := [2]kmsg.Request{example.Request(version, at[0]), example.Request(version, at[1])}
			for _, req := range reqs {
				if f := reflect.ValueOf(req).Elem().FieldByName("ValidateOnly"); f.IsValid() {
					f.SetBool(true)
				}
			}
			switch {
			case example.Key == kmsg.SASLHandshake || example.Key == kmsg.SASLAuthenticate: // the listeners differ
			case example.Use == "creating" && i == 2: // Kafka creates later, so the next examples need another name
				name := reqtest.Target{Topic: at[0].Topic + "-new"}
				d.compare(example.String(), drawn(d, d.users...), example.Request(version, name), example.Request(version, name))
			default:
				d.compare(example.String(), drawn(d, d.users...), reqs[0], reqs[1])
			}
		}
	}
	for _, c := range d.admin {
		c.Ask(&kmsg.DeleteTopicsRequest{Version: 5, TimeoutMillis: 30_000, TopicNames: []string{"a" + d.suffix, "ab" + d.suffix}})
	}
}

func (d *rightsDuel) randomFilter() kmsg.DeleteACLsRequestFilter {
	f, like := reqtest.AnyACL(), reqtest.Creation(d.randomACL())
	f.ResourceType, f.ResourceName = drawn(d, f.ResourceType, like.ResourceType), drawn(d, nil, &like.ResourceName)
	f.ResourcePatternType = drawn(d, f.ResourcePatternType, like.ResourcePatternType, kmsg.ACLResourcePatternTypeMatch)
	f.Principal, f.Host = drawn(d, nil, nil, &like.Principal), drawn(d, nil, nil, &like.Host)
	f.Operation, f.PermissionType = drawn(d, f.Operation, f.Operation, like.Operation), drawn(d, f.PermissionType, like.PermissionType)
	return f
}

func (d *rightsDuel) compareACLRequests() {
	create := &kmsg.CreateACLsRequest{Version: drawn(d, d.versions[kmsg.CreateACLs]...)}
	for range 4 {
		c := reqtest.Creation(d.randomACL())
		c.Principal, c.ResourceName = drawn(d, c.Principal, c.Principal, "alice", "Group:x"), drawn(d, c.ResourceName, c.ResourceName, "", "x")
		create.Creations = append(create.Creations, c, c)
	}
	d.compare("random CreateACLs", d.admin, create, create)
	d.settle()
	for range 20 {
		f := d.randomFilter()
		req := &kmsg.DescribeACLsRequest{Version: create.Version, ResourceType: f.ResourceType, ResourceName: f.ResourceName,
			ResourcePatternType: f.ResourcePatternType, Principal: f.Principal, Host: f.Host, Operation: f.Operation, PermissionType: f.PermissionType}
		d.compare("random DescribeACLs", d.admin, req, req)
	}
	for range 3 {
		req := &kmsg.DeleteACLsRequest{Version: create.Version, Filters: []kmsg.DeleteACLsRequestFilter{d.randomFilter(), d.randomFilter()}}
		d.compare("random DeleteACLs", d.admin, req, req)
	}
}

func (d *rightsDuel) compareUserRequests() {
	name := func() string { return drawn(d, "u", "v", "w", "x", "") }
	for range 3 {
		alter, describe := &kmsg.AlterUserSCRAMCredentialsRequest{}, &kmsg.DescribeUserSCRAMCredentialsRequest{}
		for range 2 {
			if mechanism := drawn[int8](d, 1, 1, 2, 2, 3); d.rand.IntN(2) == 0 {
				alter.Deletions = append(alter.Deletions, kmsg.AlterUserSCRAMCredentialsRequestDeletion{Name: name(), Mechanism: mechanism})
			} else {
				alter.Upsertions = append(alter.Upsertions, kmsg.AlterUserSCRAMCredentialsRequestUpsertion{Name: name(), Mechanism: mechanism,
					Iterations: drawn[int32](d, 4095, 4096, 8192, 16384, 16385), Salt: []byte("salt"), SaltedPassword: make([]byte, 32*int(mechanism))})
			}
		}
		d.compare("random AlterUserSCRAMCredentials", d.admin, alter, alter)
		d.settle()
		for range d.rand.IntN(4) {
			describe.Users = append(describe.Users, kmsg.DescribeUserSCRAMCredentialsRequestUser{Name: name()})
		}
		d.compare("random DescribeUserSCRAMCredentials", d.admin, describe, describe)
	}
}

func (d *rightsDuel) compare(what string, user twins, toKafka, toMuster kmsg.Request) {
	kafka, muster := user[0].Ask(toKafka), user[1].Ask(toMuster)
	want, got := d.gist(reflect.ValueOf(kafka)), d.gist(reflect.ValueOf(muster))
	difference := fmt.Sprintf("%s: Kafka %v, Muster %v", what, reqtest.Codes(kafka), reqtest.Codes(muster))
	switch why := knownRightsDifferences[difference]; {
	case want == got && slices.ContainsFunc(reqtest.Codes(kafka), func(code int16) bool { return code >= 29 && code <= 31 }):
		d.counts["equal, refused"]++
	case want == got:
		d.counts["equal, served"]++
	case why != "":
		d.counts[difference+": "+why]++
	default:
		d.counts[difference]++
		if d.counts[difference] <= 2 {
			d.t.Errorf("seed %s: %s %d from %s\nKafka  %s\nMuster %s\nrequest %+v\nACLs %v", d.suffix[1:], what, toKafka.GetVersion(), user[0].LocalAddr(), want, got, toKafka, d.acls)
		}
	}
}

// knownRightsDifferences has the reason for each.
var knownRightsDifferences = map[string]string{
	"AlterConfigs BROKER: Kafka [], Muster [42]":                     "a daemon's settings are fixed",
	"IncrementalAlterConfigs BROKER: Kafka [], Muster [42]":          "a daemon's settings are fixed",
	"AlterConfigs BROKER_LOGGER: Kafka [42], Muster [31]":            "Kafka has loggers only in the incremental request",
	"IncrementalAlterConfigs BROKER_LOGGER: Kafka [40], Muster [42]": "Kafka has no such logger, and a daemon's is fixed",
	"AlterConfigs CLIENT_METRICS: Kafka [], Muster [42]":             "there are no client metrics",
	"IncrementalAlterConfigs CLIENT_METRICS: Kafka [], Muster [42]":  "there are no client metrics",
	"ListPartitionReassignments: Kafka [31], Muster [31]":            "Kafka's refusal repeats the topics",
	"AddRaftVoter: Kafka [42], Muster [35]":                          "the quorum is etcd",
	"RemoveRaftVoter: Kafka [127], Muster [35]":                      "the quorum is etcd",
	"Metadata creating: Kafka [3], Muster [5]":                       "both create the topic",
	"Metadata creating: Kafka [3], Muster []":                        "both create the topic",
	"OffsetFetch: Kafka [], Muster [3]":                              "version 1 answers for an unknown topic as Kafka 0.8 did",
	"ShareFetch: Kafka [], Muster [-1]":                              "both allow it, and Muster reports the missing state even to a fetch that does not wait",
	"ShareFetch: Kafka [-1], Muster [100]":                           "Kafka has 100 for an unknown topic id only without ACLs",
	"random AlterUserSCRAMCredentials: Kafka [33], Muster [92]":      "a user is named twice, and the change is invalid too",
	"random AlterUserSCRAMCredentials: Kafka [91], Muster [92]":      "a user is named twice, and the change is invalid too",
	"random AlterUserSCRAMCredentials: Kafka [93], Muster [92]":      "a user is named twice, and the change is invalid too",
}

// gist returns the codes, authorized operations, names, ACLs and credentials in a response, with sorted lists.
func (d *rightsDuel) gist(v reflect.Value) string {
	var parts []string
	switch v = reflect.Indirect(v); v.Kind() {
	case reflect.Slice:
		for i := range v.Len() {
			parts = append(parts, d.gist(v.Index(i)))
		}
		slices.Sort(parts)
	case reflect.Struct:
		whole := strings.Contains(v.Type().Name(), "ACL") || strings.Contains(v.Type().Name(), "SCRAM")
		for field, f := range v.Fields() {
			name, f := field.Name, reflect.Indirect(f)
			named := name == "Topic" || name == "Group"
			switch {
			case !f.IsValid() || f.IsZero() || name == "ErrorMessage":
			case named && !strings.Contains(f.String(), d.suffix) && f.String() != registry.OffsetsTopic:
				return "" // of an earlier round
			case f.Kind() == reflect.Slice || f.Kind() == reflect.Struct:
				parts = append(parts, d.gist(f))
			case whole || named || strings.HasSuffix(name, "ErrorCode") || strings.HasSuffix(name, "AuthorizedOperations"):
				parts = append(parts, fmt.Sprint(name, "=", f))
			}
		}
	}
	parts = slices.DeleteFunc(parts, func(s string) bool { return s == "" })
	if len(parts) == 0 {
		return ""
	}
	return fmt.Sprint(parts)
}
