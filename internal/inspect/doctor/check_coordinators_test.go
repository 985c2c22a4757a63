package doctor_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

const offsetsTopic = "/brokers/topics/__consumer_offsets"

// coordinated is a world with the daemons 1 and 2, and an offsets topic whose partitions are
// on the disks of 1, 2 and the lost daemon 3.
func coordinated(t *testing.T, setting string) *world {
	w := newWorld(t)
	w.put(offsetsTopic, `{"version":1,"partitions":{"0":[1],"1":[2],"2":[3]}}`, 0)
	w.register(1)
	w.register(2)
	for p := range 3 {
		w.lead(p, p+1, "")
	}
	if setting != "" {
		w.put("/config/topics/__consumer_offsets", `{"version":1,"config":{"muster.store":"`+setting+`"}}`, 0)
	}
	return w
}

func (w *world) register(id int) {
	w.put(fmt.Sprint("/brokers/ids/", id), `{"version":1,"host":"127.0.0.1","port":1}`, w.broker)
	w.put(fmt.Sprint(offsetsTopic, "/", id), "1", w.broker)
}

func (w *world) lead(partition, leader int, store string) {
	w.put(fmt.Sprint(offsetsTopic, "/partitions/", partition, "/state"), fmt.Sprintf(`{"version":1,"leader":%d,"isr":[%d],"store":%q}`, leader, max(leader, 1), store), 0)
}

func (w *world) leadInEtcd(leaders ...int) {
	for p, leader := range leaders {
		w.lead(p, leader, registry.StoreEtcd)
	}
}

func TestCoordinatorFindings(t *testing.T) {
	for name, c := range map[string]struct {
		setting          string
		plant, meanwhile func(w *world)
		want             string
	}{
		"taken over":         {"etcd", func(w *world) { w.leadInEtcd(2, 1, 1) }, nil, ""},
		"without a setting":  {"", func(w *world) { w.leadInEtcd(2, 1, 1) }, nil, ""},
		"taken meanwhile":    {"etcd", func(w *world) { w.leadInEtcd(-1, 1, 3) }, func(w *world) { w.leadInEtcd(2, 1, 1) }, ""},
		"another is vacant":  {"etcd", func(w *world) { w.leadInEtcd(-1, 1, 1) }, func(w *world) { w.leadInEtcd(1, -1) }, ""},
		"a leader just died": {"etcd", func(w *world) { w.leadInEtcd(-1, 2, 1) }, func(w *world) { w.leadInEtcd(1); w.del("/brokers/ids/2") }, ""},
		"stays vacant": {"etcd", func(w *world) { w.leadInEtcd(-1, 1, 3) }, nil,
			"coordinator-vacant: no live daemon leads partitions [0 2] of __consumer_offsets"},
		"moves on": {"disk", func(w *world) { w.leadInEtcd(1, 1, 1) }, func(w *world) { w.lead(0, 1, "") },
			"coordinators-on-disk: 2 daemons run, and __consumer_offsets has 1 partition on disk"},
		"does not move back": {"disk", func(w *world) { w.leadInEtcd(1, 1, 1) }, nil,
			"coordinator-move-unfinished: daemon 1 makes no progress, and has yet to move partitions [0 1 2] of __consumer_offsets to disk"},
		"away": {"etcd", func(*world) {}, func(w *world) { w.leadInEtcd(1, 2) },
			"coordinator-move-unfinished: daemon 3 is not registered, and has yet to move partitions [2] of __consumer_offsets to etcd\n" +
				"leader-not-alive: daemon 3 is not registered and leads 1 partition, for example in topic __consumer_offsets"},
	} {
		bubble.Test(t, func(t *testing.T) {
			w := coordinated(t, c.setting)
			c.plant(w)
			d := w.doctor()
			d.Etcd = fixedEtcd{members: 3}
			if c.meanwhile != nil {
				d.Waiting = func(int, time.Duration) { c.meanwhile(w) }
			}
			var got []string
			for _, f := range w.examine(d).Findings {
				if got = append(got, fmt.Sprintf("%s: %s", f.Code, f.What)); f.Repair != nil {
					t.Errorf("%s: %s offers to %s", name, f.Code, f.Repair.Action)
				}
			}
			if got := strings.Join(got, "\n"); got != c.want {
				t.Errorf("%s:\ngot  %s\nwant %s", name, got, c.want)
			}
		})
	}
}

func TestAdviceToMoveToEtcd(t *testing.T) {
	const alter = "run muster topics alter __consumer_offsets --config muster.store=etcd"
	for _, c := range []struct {
		members, daemons int
		want             string
	}{
		{3, 3, alter},
		{1, 3, alter},
		{2, 3, ""},
		{3, 1, ""},
	} {
		bubble.Test(t, func(t *testing.T) {
			w := coordinated(t, "")
			w.register(3)
			if c.daemons == 1 {
				w.put(offsetsTopic, `{"version":1,"partitions":{"0":[1]}}`, 0)
				for _, key := range []string{"/brokers/ids/2", "/brokers/ids/3", offsetsTopic + "/2", offsetsTopic + "/3", offsetsTopic + "/partitions/1/state", offsetsTopic + "/partitions/2/state"} {
					w.del(key)
				}
			}
			d := w.doctor()
			d.Etcd = fixedEtcd{members: c.members}
			r, got := w.examine(d), ""
			for _, f := range r.Findings {
				got += f.Do
			}
			if got != c.want || !r.Healthy {
				t.Errorf("%+v: got %q, healthy %v", c, got, r.Healthy)
			}
		})
	}
}

// The group's progress is safe in etcd, so its protocol key must not be given up.
func TestNoRepairForALostCoordinatorInEtcd(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w, unknown := coordinated(t, "etcd"), groupapi.Classic{Err: context.DeadlineExceeded}
		w.leadInEtcd(1, 1, 1)
		w.put(offsetsTopic, `{"version":1,"partitions":{"0":[3],"1":[3],"2":[3]}}`, 0)
		w.del(offsetsTopic + "/1")
		w.del(offsetsTopic + "/2")
		if f := w.examineClassic(unknown, unknown).Findings; len(f) != 1 || f[0].Code != doctor.CodeMembersUnknown || f[0].Repair != nil {
			t.Errorf("%+v", f)
		}
	})
}

func TestLeaderInEtcdIsTheOnlyReplica(t *testing.T) {
	w := coordinated(t, "etcd")
	w.leadInEtcd(2, -1, 2)
	for id, want := range map[int32]string{1: "[{orders [0 1] [0 1]}]", 2: "[{__consumer_offsets [0 2] [0 2]}]", 3: "[]"} {
		if got, err := doctor.BrokerTopics(t.Context(), w.st, root, id); err != nil || fmt.Sprint(got) != want {
			t.Errorf("broker %d: got %v, %v; want %s", id, got, err, want)
		}
	}
}

func TestCoordinatorsAreFollowedOnRequest(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := coordinated(t, "etcd")
		all, asked := follow(t, w, ""), follow(t, w, "/coordination")
		record := coordkeys.Record{Key: offsets.AppendKey(nil, offsets.Key{Group: "g", Topic: "t"}), Value: offsets.AppendValue(nil, offsets.Value{Offset: 42})}
		w.put("/coordination/__consumer_offsets/0/g/offsets/t/0", string(record.Encode()), 0)
		for _, leader := range []int{1, 1, -1, 2} {
			w.leadInEtcd(leader)
		}
		w.lead(0, 2, "")
		var got []string
		for _, l := range all() {
			if !l.Detail {
				got = append(got, strings.TrimPrefix(l.Text, "topic=__consumer_offsets partition=0 "))
			} else if l.Kind != "state-written" {
				t.Errorf("at the root: %s", l.Text)
			}
		}
		const want = "moved to etcd, led by broker 1, epoch 0; released by broker 1; leader -1 -> 2, epoch 0 -> 0, in sync [2]; moved to disk, led by broker 2, epoch 0"
		if got := strings.Join(got, "; "); got != want {
			t.Errorf("got  %s\nwant %s", got, want)
		}
		if lines := asked(); len(lines) != 1 || lines[0].Detail || !strings.Contains(lines[0].Text, `"value":{"offset":42,`) {
			t.Errorf("below /coordination: %+v", lines)
		}
	})
}
