package cutovercoord_test

import (
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	groupkeys "github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

type kind int

const (
	oldJVM      kind = iota // obeys the blocker's registration
	oldLibrary              // divides partitions by its own rule, and obeys only owner nodes
	newJVM                  // at the ZooKeeper port, which fences each claim by the group's record
	newMuster               // asks once, after it has registered
	newKafka                // gets the protocol key through the gate
	newJob                  // never registers; the port fences its first commit, and marks its session
	kindsToDraw = 6
)

// A member is a model of a consumer. The first one on each side wants all partitions. It takes one
// step at a time, so a coordinator can act between any two of its requests.
type member struct {
	w          *world
	id         int
	kind       kind
	registered bool
	stopping   bool
	busyUntil  time.Time // it keeps its session and its partitions meanwhile
	allowed    bool      // its last look has shown partitions to claim
	asked      bool
	conds      []registry.Cond
	session    registry.LeaseID // of a job
	position   map[int]int64    // of the partitions that it owns
}

func (m *member) here() bool { return m.kind >= newJVM }

func (m *member) name() string { return fmt.Sprint(name, "_pod", m.id) }

// start needs the world's lock, as all methods of a member do.
func (w *world) start(k kind) *member {
	w.lastID++
	m := &member{w: w, id: w.lastID, kind: k, position: map[int]int64{}}
	w.members = append(w.members, m)
	w.logf("member %d of kind %d starts", m.id, k)
	return m
}

func (m *member) step() {
	switch w := m.w; {
	case time.Now().Before(m.busyUntil) || !m.here() && w.old.down:
	case !m.registered && m.stopping:
		m.crash()
	case !m.registered:
		m.register()
	case len(m.position) > 0 && (m.stopping || !m.look()):
		m.release()
	case m.stopping:
		m.crash()
	case !m.allowed:
		m.allowed = m.look()
	case len(m.position) < len(w.readers) && m.claim():
	default:
		m.allowed = false
		m.read()
	}
}

func (m *member) register() {
	w := m.w
	value := `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1"}`
	// Nothing keeps a job and other readers at Muster apart, so the operator does.
	if m.here() && slices.ContainsFunc(w.members, func(o *member) bool { return o.registered && o.here() && (o.kind == newJob || m.kind == newJob) }) {
		return
	}
	switch m.kind {
	case newJob:
		if m.conds != nil {
			lease, _ := w.store.Grant(w.ctx, 24*time.Hour)
			stat := groupkeys.ZooKeeperStat(root, keys.Offset(partition(0)))
			m.registered = w.txn(m.conds, registry.Put(groupkeys.ZooKeeperSession(root, lease.ID), []byte("{}"), lease.ID),
				registry.Put(stat, fmt.Appendf(nil, `{"mtime":1,"writer":%d}`, lease.ID), 0))
			m.session, m.conds = lease.ID, nil
		} else if m.conds, _ = w.gate.Check(name, authority.Commit); m.conds == nil {
			w.gate.Ask(name)
		}
	case oldJVM, oldLibrary:
		w.old.put(groupPath+"/ids/"+m.name(), value, m.id)
		m.registered = true
	case newMuster:
		value = `{"strategy":["range"],` + value[1:]
		fallthrough
	case newJVM:
		m.registered = w.txn([]registry.Cond{registry.Absent(keys.Protocol())}, registry.Put(keys.ID(m.name()), []byte(value), 0))
	case newKafka:
		if m.conds != nil {
			empty := registry.Absent(keys.IDs())
			empty.Prefix = true
			m.registered = w.txn(append(m.conds, empty, registry.Absent(keys.Protocol())), registry.Put(keys.Protocol(), nil, 0))
			m.conds = nil
		} else if m.conds, _ = w.gate.Check(name, authority.JoinKafka); m.conds == nil {
			w.gate.Ask(name)
		}
	}
}

// look reports whether the member is due the partitions.
func (m *member) look() bool {
	w := m.w
	first := w.members[slices.IndexFunc(w.members, func(o *member) bool { return o.registered && o.here() == m.here() })]
	switch m.kind {
	case oldJVM:
		return first == m && !w.old.has(blockerPath)
	case newJVM:
		kv := w.get(paths.Record(name))
		m.conds = []registry.Cond{registry.ModifiedAt(paths.Record(name), kv.ModRevision)}
		return first == m && w.record().State == cutover.Here
	case newMuster:
		if !m.asked {
			side, _ := cutover.ReadGroup(w.ctx, w.store, root, name)
			m.asked = side.Facts(name).Allows(authority.Join)
		}
		return first == m && m.asked
	}
	return first == m
}

// claim takes the next free partitions, and checks where the member starts.
func (m *member) claim() (claimed bool) {
	w := m.w
	for p := range w.readers {
		if _, owns := m.position[p]; owns {
			continue
		}
		var stored string
		if m.here() {
			key := keys.Owner(partition(p))
			if m.kind < newKafka && !w.txn(append(m.conds, registry.Absent(key)), registry.Put(key, []byte(m.name()), 0)) {
				continue
			}
			stored = string(w.get(keys.Offset(partition(p))).Value)
		} else {
			if w.old.has(ownerPath(p)) {
				continue
			}
			w.old.put(ownerPath(p), m.name()+"-0", m.id)
			stored = w.old.nodes[offsetPath(p)].value
		}
		m.position[p], _ = strconv.ParseInt(stored, 10, 64)
		w.logf("member %d claims %d at %s", m.id, p, stored)
		switch {
		case w.readers[p] != nil:
			w.violate("members %d and %d both own partition %d", w.readers[p].id, m.id, p)
		case m.position[p] != w.committed[p]:
			w.violate("member %d starts partition %d at %q, but the last commit is %d", m.id, p, stored, w.committed[p])
		}
		w.readers[p], claimed = m, true
		if len(w.readers) < 10 {
			break
		}
	}
	return claimed
}

func (m *member) read() {
	for p := range min(len(m.w.readers), 10) {
		if _, owns := m.position[p]; owns {
			m.position[p]++
			if m.w.rand.IntN(20) == 0 {
				m.commit(p)
			}
		}
	}
}

func (m *member) commit(p int) {
	if m.here() {
		m.w.txn(nil, registry.Put(keys.Offset(partition(p)), registry.FormatOffset(m.position[p]), 0))
	} else {
		m.w.old.put(offsetPath(p), fmt.Sprint(m.position[p]), 0)
	}
	m.w.committed[p] = m.position[p]
}

func (m *member) release() {
	for p := range m.w.readers {
		if _, owns := m.position[p]; owns {
			m.position[p]++
			m.commit(p)
			m.drop(p)
			if len(m.w.readers) < 10 {
				break
			}
		}
	}
	m.allowed = false
}

func (m *member) drop(p int) {
	if m.here() {
		m.w.txn(nil, registry.Delete(keys.Owner(partition(p))))
	} else {
		m.w.old.delete(ownerPath(p))
	}
	m.w.logf("member %d releases %d", m.id, p)
	delete(m.position, p)
	m.w.readers[p] = nil
}

// crash ends the member's session, without a commit.
func (m *member) crash() {
	w := m.w
	for p := range m.position {
		m.drop(p)
	}
	switch {
	case !m.registered:
	case m.kind == newJob:
		w.store.Expire(m.session)
	case m.kind == newKafka:
		w.txn(nil, registry.Delete(keys.Protocol()))
	case m.here():
		w.txn(nil, registry.Delete(keys.ID(m.name())))
	default:
		w.old.delete(groupPath + "/ids/" + m.name())
	}
	w.logf("member %d is gone", m.id)
	w.members = slices.DeleteFunc(slices.Clone(w.members), func(o *member) bool { return o == m })
}
