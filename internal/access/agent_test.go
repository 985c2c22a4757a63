package access

import (
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/registry"
)

func TestNothingWidensAnAgent(t *testing.T) {
	table := NewTable("")
	for _, r := range []Resource{Group(Wildcard), Topic(Wildcard), Cluster()} {
		table.Apply(eventOf(ACL{Principal: Everybody, Host: Wildcard, Operation: All, Resource: r}, false))
	}
	u := User{Name: "agents", Profile: &Profile{ID: "1", Agent: true}}
	c := u.ProfileClient(Client{})
	if table.Decide(c, Read, Topic("t")).Allowed || table.Decide(c, Describe, Cluster()).Allowed || table.DecideAny(c, Write, TypeTopic).Allowed {
		t.Error("an ACL applies to an agent")
	}
	own, key := c.NewLease(time.Hour), AgentsPrefix("")+"a"
	worker := Client{Principal: "User:w", Profile: true}
	if err := table.CheckWrite(c, registry.Put(key, nil, own)); err != nil {
		t.Error(err)
	}
	if table.CheckWrite(worker, registry.Put(key, nil, worker.NewLease(time.Hour))) == nil {
		t.Error("a worker may pose as an agent")
	}
	for _, op := range []registry.Op{registry.Put(key, nil, 0), registry.Put(key, nil, worker.NewLease(time.Hour)), registry.Put(key+"/b", nil, own),
		registry.Put(key, make([]byte, registry.SmallValue+1), own), registry.Delete(key), registry.Put("/consumers/g/offsets/t/1-0", []byte("0"), 0),
		registry.Put("/cluster/committers/g/a", nil, own)} {
		if table.CheckWrite(c, op) == nil {
			t.Errorf("an agent may write %s", op.Key)
		}
	}
	super, withPassword, inNetwork := u, u, u
	super.Super = true
	network, err := ParseNetwork("10.0.0.0/8")
	if inNetwork.Networks = append(inNetwork.Networks, network); err != nil || withPassword.SetPassword("x") != nil {
		t.Fatal(err)
	}
	for _, wider := range []User{super, withPassword, inNetwork} {
		if wider.Validate() == nil {
			t.Errorf("%+v can be stored", wider)
		}
	}
}

// Release 0.7 reads only version 1.
func TestAgentIsStoredInAVersionOfItsOwn(t *testing.T) {
	value, err := registry.Encode(recordOf(User{Profile: &Profile{ID: "1", Agent: true}}))
	if err != nil || !strings.HasPrefix(string(value), `{"version":2,`) {
		t.Fatalf("%s, %v", value, err)
	}
	kv := registry.KV{Key: UsersPrefix("") + "agents", Value: value}
	for _, value := range [][]byte{value, ForViewer(kv)} {
		if u, err := ParseUser("", registry.KV{Key: kv.Key, Value: value}); err != nil || !u.IsAgent() {
			t.Errorf("%s: %+v, %v", value, u, err)
		}
	}
	for _, text := range []string{`{"version":2}`, `{"version":1,"profile":{"agent":true}}`, `{"version":2,"super":true,"profile":{"agent":true}}`} {
		if _, err := ParseUser("", registry.KV{Key: kv.Key, Value: []byte(text)}); err == nil {
			t.Errorf("%s is read", text)
		}
	}
}
