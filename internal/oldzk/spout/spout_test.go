package spout

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/registry"
)

func TestPathAtMuster(t *testing.T) {
	for _, c := range [][3]string{
		{"", "/storm/a", "/storm/a"},
		{"", "/consumers/a", "/consumers/a"},
		{"", "/consumers/offsets/a", "/consumers/offsets/a"},
		{"", "/consumers/a/offsets/b", "/spouts/consumers/a/offsets/b"},
		{"", "/consumers", "/spouts/consumers"},
		{"", "/brokers/a", "/spouts/brokers/a"},
		{"", "/controller/a", "/spouts/controller/a"},
		{"/kafka", "/kafka/storm/a", "/kafka/storm/a"},
		{"/kafka", "/kafkastorm/a", "/kafka/kafkastorm/a"},
		{"/kafka", "/kafka/config/a", "/kafka/spouts/config/a"},
		{"/kafka", "/kafka", "/kafka/spouts"},
	} {
		// A user may name a spout by either path.
		for _, path := range c[1:] {
			if got := PathAtMuster(registry.Root(c[0]), path); got != c[2] {
				t.Errorf("with root %q, %s is at %s, want %s", c[0], path, got, c[2])
			}
		}
		// The port finds the spout whether or not its zkRoot was changed, and takes no other for it.
		old := tree{values: map[string]string{c[1] + "/partition_0": `{"topic":"t","partition":0,"offset":7}`}}
		for node, want := range map[string]string{c[1] + "/partition_0": c[1], c[2] + "/partition_0": c[1], c[2] + "/partition_1": "", c[2] + "2/partition_0": ""} {
			if got, err := FindOld(old, registry.Root(c[0]), node); got != want || err != nil {
				t.Errorf("with root %q, the old spout of %s is %q, %v; want %q", c[0], node, got, err, want)
			}
		}
	}
}

// A tree is a ZooKeeper with the values of its leaves. Nodes named secret are denied.
type tree struct {
	values   map[string]string
	children map[string][]string
}

func (t tree) put(path, value string) {
	t.values[path] = value
	for path != "/" {
		i := strings.LastIndexByte(path, '/')
		parent := path[:max(i, 1)]
		_, known := t.children[parent]
		if t.children[parent] = append(t.children[parent], path[i+1:]); known {
			return
		}
		path = parent
	}
}

func (t tree) Children(path string) ([]string, error) {
	if strings.HasSuffix(path, "/secret") {
		return nil, zk.ErrNoAuth
	}
	return t.children[path], nil
}

func (tree) ACL(string) ([]zk.ACL, error) { return nil, nil }

func (t tree) Get(path string) ([]byte, *zk.Stat, error) {
	return []byte(t.values[path]), &zk.Stat{Mtime: time.Now().UnixMilli()}, nil
}

func TestSearchInACrowdedZooKeeper(t *testing.T) {
	old := tree{map[string]string{}, map[string][]string{}}
	const node = `{"offset":1,"partition":0,"topic":"orders"}`
	for i := range MaxSearched {
		old.put(fmt.Sprint("/kafka/consumers/g", i, "/ids"), "")
		old.put(fmt.Sprint("/kafka/brokers/topics/t", i), "")
	}
	old.put("/kafka/consumers/odd/deep/partition_0", node)
	old.put("/z/wild/orderspartition_0", node)
	old.put("/other/partition_0", "7")
	search := func(wantGaps ...string) {
		t.Helper()
		found, err := searchTree(old, "/kafka", []string{"odd"})
		if err != nil || len(found.Spouts) != 2 || found.Spouts[0].Path != "/kafka/consumers/odd/deep" || found.Spouts[1].Path != "/z/wild" ||
			fmt.Sprint(found.Others) != "[/other]" || len(found.Gaps) != len(wantGaps) {
			t.Fatalf("found %+v, %v", found, err)
		}
		for i, gap := range wantGaps {
			if !strings.HasSuffix(found.Gaps[i], gap) {
				t.Errorf("gap %q, want %q", found.Gaps[i], gap)
			}
		}
	}
	search()
	for i := range MaxSearched {
		old.put(fmt.Sprint("/other/n", i), "")
	}
	old.put("/z/secret", "")
	search("before all of /other", "below /z/secret")
}
