package zookeeper_test

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"maps"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/wait"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
)

// A player runs the steps of a script against one ZooKeeper service, and describes the
// answers without what differs between services. testdata/scripts/README.md has the language.
type player struct {
	t    testing.TB
	dial func() net.Conn
	home string // what ~ stands for

	clients  map[string]*zk.Client // with an open connection
	sessions map[string]zk.Session // as last seen
	since    map[string]int64      // the zxid of each client's handshake
	owners   map[int64]string
	zxids    map[int64]int // numbered in order of appearance
}

func newPlayer(t testing.TB, home string, dial func() net.Conn) *player {
	p := &player{t: t, dial: dial, home: home, clients: map[string]*zk.Client{}, sessions: map[string]zk.Session{},
		since: map[string]int64{}, owners: map[int64]string{}, zxids: map[int64]int{}}
	for _, step := range []string{"setup connect", "setup create ~", "setup closeSession"} {
		p.play(step)
	}
	return p
}

// play returns the answer to a step, followed by the events and closes that it has caused.
func (p *player) play(step string) string {
	name, rest, _ := strings.Cut(step, " ")
	verb, _, _ := strings.Cut(rest, " ")
	c, answers := p.clients[name], []string{}
	switch {
	case verb == "connect" || verb == "handshake":
		answers = append(answers, p.connect(name, p.parse(rest)))
	case c == nil:
		return "not connected"
	case verb == "hangup":
		c.Close()
		delete(p.clients, name)
	case verb == "bytes":
		c.Write(p.hex(p.parse(rest)))
	default:
		var requests []zk.Request
		for text := range strings.SplitSeq(rest, " | ") {
			requests = append(requests, p.request(name, text))
		}
		if xid := p.parse(rest).number("xid", 0); xid != 0 {
			c.SendAs(xid, requests[0])
		} else {
			c.Send(requests...)
		}
		for range requests {
			reply := c.Receive()
			answers = append(append(answers, events("", verb, c)...), p.describe(reply))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(p.clients)) {
		c := p.clients[name]
		closed := c.Do(zk.Sync()).Err == zk.ConnectionLoss
		answers, p.sessions[name] = append(answers, events(name+" ", verb, c)...), c.Session
		if closed {
			answers = append(answers, name+" closed")
			delete(p.clients, name)
		}
	}
	if len(answers) == 0 {
		return "ok"
	}
	return strings.ReplaceAll(strings.Join(answers, "; "), p.home, "~")
}

// awaitClose completes an answer that lacks only the close of the step's client. ZooKeeper closes on
// another thread, and may answer further requests first.
func (p *player) awaitClose(step, got, want string) string {
	name, _, _ := strings.Cut(step, " ")
	if want != got+"; "+name+" closed" {
		return got
	}
	wait.Until(p.t, "the connection is closed after "+step, func() bool { return p.clients[name].Do(zk.Sync()).Err == zk.ConnectionLoss })
	delete(p.clients, name)
	return want
}

func events(prefix, verb string, c *zk.Client) []string {
	list := c.Events()
	if verb == "multi" || verb == "closeSession" { // these change several nodes at one zxid
		slices.Sort(list)
	}
	for i, e := range list {
		list[i] = prefix + "<" + e + ">"
	}
	return list
}

func (p *player) connect(name string, w words) string {
	s := p.sessions[w["session"]]
	id := s.ID
	s.TimeoutMs, s.Old = w.number("timeout", 0), w.has("old")
	s.ID += int64(w.number("id", 0))
	s.Zxid += int64(w.number("ahead", 0))
	if w.has("password") {
		s.Password = w.buffer("password")
	}
	c := zk.New(p.t, p.dial())
	frame := s.Frame()
	if w["0"] == "handshake" {
		frame = p.hex(w)
	}
	c.Session = s
	code := c.Handshake(frame)
	if old := p.clients[name]; old != nil {
		old.Close()
	}
	p.clients[name], p.since[name] = c, s.Zxid
	answer := "new"
	switch {
	case code == zk.ConnectionLoss:
		return "no reply"
	case code == zk.SessionExpired:
		answer = "expired"
	case c.Session.ID == id && bytes.Equal(c.Session.Password, s.Password):
		answer = "same"
	default:
		p.owners[c.Session.ID] = name
	}
	if c.Session.Old {
		answer += " old"
	}
	return fmt.Sprint(answer, " timeout=", c.Session.TimeoutMs)
}

// words are those of a request, by position and by name.
type words map[string]string

var repeated = regexp.MustCompile(`(\w)\*(\d+)`)

func (p *player) parse(text string) words {
	w := words{}
	for i, word := range strings.Fields(text) {
		word, err := strconv.Unquote(`"` + strings.Trim(word, `"`) + `"`)
		if err != nil {
			p.t.Fatalf("%s: %v", text, err)
		}
		word = repeated.ReplaceAllStringFunc(strings.ReplaceAll(word, "~", p.home), func(s string) string {
			n, _ := strconv.Atoi(s[2:])
			return strings.Repeat(s[:1], n)
		})
		name, value, _ := strings.Cut(word, "=")
		w[strconv.Itoa(i)], w[name] = word, value
	}
	return w
}

func (w words) has(name string) bool { _, ok := w[name]; return ok }

func (w words) number(name string, otherwise int) int {
	if n, err := strconv.Atoi(w[name]); err == nil {
		return n
	}
	return otherwise
}

func (w words) buffer(name string) []byte {
	if !w.has(name) {
		return nil
	}
	return append([]byte{}, w[name]...)
}

func (w words) list(name string) []string {
	return strings.FieldsFunc(w[name], func(r rune) bool { return r == ',' })
}

func (w words) acl() (acl []zk.ACL) {
	if !w.has("acl") {
		return zk.Open()
	}
	for _, entry := range w.list("acl") {
		parts := strings.SplitN(entry, ":", 3)
		perms, _ := strconv.Atoi(parts[0])
		acl = append(acl, zk.ACL{Perms: perms, Scheme: parts[1], ID: parts[2]})
	}
	return acl
}

func (p *player) hex(w words) []byte {
	b, err := hex.DecodeString(strings.ReplaceAll(w["hex"], "_", ""))
	if err != nil {
		p.t.Fatal(err)
	}
	return b
}

var opcodes = map[string]int{
	"create": zk.OpCreate, "create2": zk.OpCreate2, "createContainer": zk.OpCreateContainer, "createTTL": zk.OpCreateTTL,
	"delete": zk.OpDelete, "exists": zk.OpExists, "getData": zk.OpGetData, "setData": zk.OpSetData, "getACL": zk.OpGetACL,
	"setACL": zk.OpSetACL, "getChildren": zk.OpGetChildren, "getChildren2": zk.OpGetChildren2, "sync": zk.OpSync, "ping": zk.OpPing,
	"check": zk.OpCheck, "multi": zk.OpMulti, "auth": zk.OpAuth, "setWatches": zk.OpSetWatches, "closeSession": zk.OpCloseSession,
}

func (p *player) request(name, text string) zk.Request {
	w := p.parse(text)
	op, path, version := opcodes[w["0"]], w["1"], w.number("version", -1)
	switch op {
	case zk.OpCreate, zk.OpCreate2, zk.OpCreateContainer:
		return zk.NewRequest(op, path, w.buffer("data"), w.acl(), w.number("flags", 0))
	case zk.OpCreateTTL:
		return zk.NewRequest(op, path, w.buffer("data"), w.acl(), w.number("flags", 0), int64(w.number("ttl", 0)))
	case zk.OpDelete, zk.OpCheck:
		return zk.NewRequest(op, path, version)
	case zk.OpExists, zk.OpGetData, zk.OpGetChildren, zk.OpGetChildren2:
		return zk.NewRequest(op, path, w.has("watch"))
	case zk.OpSetData:
		return zk.NewRequest(op, path, w.buffer("data"), version)
	case zk.OpSetACL:
		return zk.NewRequest(op, path, w.acl(), version)
	case zk.OpGetACL, zk.OpSync:
		return zk.NewRequest(op, path)
	case zk.OpPing, zk.OpCloseSession:
		return zk.NewRequest(op)
	case zk.OpAuth:
		return zk.NewRequest(op, 0, w["1"], w["2"])
	case zk.OpSetWatches:
		return zk.SetWatches(p.since[name], w.list("data"), w.list("exist"), w.list("child"))
	case zk.OpMulti:
		var items []zk.Request
		for _, item := range strings.Split(text, " + ")[1:] {
			items = append(items, p.request(name, item))
		}
		return zk.Multi(items...)
	}
	if w["0"] != "raw" {
		p.t.Fatalf("unknown request %q", text)
	}
	var body []byte
	if w.has("path") {
		body = zk.Encode(w["path"])
	}
	return zk.Request{Op: w.number("op", 0), Body: append(body, p.hex(w)...)}
}

func (p *player) describe(r zk.Reply) string {
	switch {
	case r.Err == zk.ConnectionLoss:
		return "no reply"
	case r.Err != zk.OK || r.Op == zk.OpError:
		return strconv.Itoa(r.Err)
	}
	text := "ok"
	switch r.Op {
	case zk.OpCreate, zk.OpCreate2, zk.OpCreateContainer, zk.OpCreateTTL, zk.OpSync:
		text = quote(strings.ReplaceAll(r.Path, p.home, "~"))
	case zk.OpGetData:
		if text = quote(string(r.Data)); r.Data == nil {
			text = "null"
		}
	case zk.OpGetChildren, zk.OpGetChildren2:
		text = fmt.Sprintf("%+q", r.Children)
	case zk.OpGetACL:
		text = fmt.Sprint(r.ACL)
	case zk.OpMulti:
		var items []string
		for _, item := range r.Items {
			items = append(items, fmt.Sprintf("%d:%s", item.Op, p.describe(item)))
		}
		text = "[" + strings.ReplaceAll(strings.Join(items, ", "), "-1:", "") + "]"
	}
	if s := r.Stat; s != (zk.Stat{}) {
		text += fmt.Sprintf(" (zxids %d/%d/%d versions %d/%d/%d bytes %d children %d", p.zxid(s.Czxid), p.zxid(s.Mzxid), p.zxid(s.Pzxid),
			s.Version, s.Cversion, s.Aversion, s.DataLength, s.NumChildren)
		if s.EphemeralOwner != 0 {
			text += " owner " + p.owners[s.EphemeralOwner]
		}
		if text += ")"; max(s.Czxid, s.Mzxid, s.Pzxid) > r.Zxid && r.Zxid != 0 {
			text += " ahead of the reply"
		}
	}
	return text
}

func (p *player) zxid(z int64) int {
	if p.zxids[z] == 0 {
		p.zxids[z] = len(p.zxids) + 1
	}
	return p.zxids[z]
}

func quote(s string) string {
	if len(s) > 100 {
		return fmt.Sprintf("%+.8q...", s)
	}
	return strconv.QuoteToASCII(s)
}
