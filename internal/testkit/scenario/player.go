package scenario

import (
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	// patience is how long an answer may take where the scenario sets no limit.
	patience = 20 * time.Second
	// settle is the head start that a request in the background has over the next step, so that the broker takes
	// them in the order in which they are written, though they come on different connections.
	settle = 200 * time.Millisecond
	// spread is how much later than the Metadata request a broker's group coordinator may learn of a topic.
	spread = time.Second
)

// A Broker is the broker that a scenario is played against, or any broker of a cluster.
type Broker struct {
	Dial    func() (net.Conn, error)
	Restart func() error
	// DialPeer connects to the broker that advertises addr. If it is nil, Dial gets all requests.
	DialPeer func(addr string) (net.Conn, error)
}

// seed stands for the address of the broker that Broker.Dial reaches.
const seed = ""

func (b Broker) connect(addr string) (net.Conn, error) {
	if addr == seed || b.DialPeer == nil {
		return b.Dial()
	}
	return b.DialPeer(addr)
}

// A player plays one scenario once.
type player struct {
	broker    Broker
	home      string // the coordinator of the scenario's groups
	txnHome   string // the coordinator of its transactional ids, once it is needed
	shareHome string // the broker of its share sessions, once it is needed
	names     *names
	clients   map[string]*client
	entries   []entry
}

// An entry is a line of the transcript. Responses are rendered at the end, when all member ids have their names.
type entry struct {
	text    string
	message any // a response, or nil
}

// Play plays the requests in text, and returns the text with the broker's responses in
// place of the recorded ones. After an error it returns the transcript so far.
func Play(broker Broker, text string) (transcript string, err error) {
	steps, err := parseSteps(text)
	if err != nil {
		return "", err
	}
	p := &player{broker: broker, names: newNames(), clients: map[string]*client{}}
	defer p.disconnect()
	if err := p.awaitCoordinator(); err != nil {
		return "", err
	}
	if err := p.findHomes(text); err != nil {
		return "", err
	}
	for _, st := range steps {
		p.note(st.line)
		if err = p.step(st); err != nil {
			break
		}
	}
	var out strings.Builder
	for _, e := range p.entries {
		if e.message != nil {
			e.text = strings.TrimSpace(e.text + " " + p.names.render(e.message))
		}
		out.WriteString(e.text + "\n")
	}
	return out.String(), err
}

func (p *player) disconnect() {
	for _, c := range p.clients {
		c.close()
	}
}

func (p *player) note(text string) { p.entries = append(p.entries, entry{text: text}) }

func (p *player) client(name string) *client {
	if p.clients[name] == nil {
		p.clients[name] = newClient(name, p.broker.connect)
	}
	return p.clients[name]
}

func (p *player) step(st step) error {
	switch st.verb {
	case "send":
		c := p.client(st.clients[0])
		request, err := p.parse(c, st.request)
		if err != nil {
			return err
		}
		if err := p.send(c, request); err != nil {
			return err
		}
		if st.async {
			time.Sleep(settle)
			return nil
		}
		return p.answer(c, st.bounds)
	case "wait":
		for _, name := range st.clients {
			if err := p.answer(p.client(name), st.bounds); err != nil {
				return err
			}
		}
	case "quiet":
		time.Sleep(st.length)
		for _, name := range st.clients {
			if c := p.client(name); c.pending == nil || len(c.pending) > 0 {
				p.note(name + "< is not waiting any more")
			}
		}
	case "close":
		p.client(st.clients[0]).close()
	case "sleep":
		time.Sleep(st.length)
	case "restart":
		p.disconnect()
		if err := p.broker.Restart(); err != nil {
			return fmt.Errorf("restart the broker: %w", err)
		}
		return p.awaitCoordinator()
	case "topic":
		return p.createTopic(st.topic, st.parts, st.rest)
	case "produce":
		return p.produce(st.topic, st.parts, st.rest)
	case "set":
		return p.setGroup(st.rest)
	}
	return nil
}

// send sends a client's request to the broker that serves it.
func (p *player) send(c *client, request kmsg.Request) error {
	addr, err := p.route(request)
	if err == nil {
		err = p.awaitMarkers()
	}
	if err != nil {
		return err
	}
	if addr != c.addr && c.pending == nil {
		c.close()
		c.addr = addr
	}
	return c.send(request)
}

// parse reads "JoinGroup v5 Name=value ...".
func (p *player) parse(c *client, text string) (kmsg.Request, error) {
	name, rest, _ := strings.Cut(text, " ")
	version, fields, _ := strings.Cut(rest, " ")
	request := requestNamed(name)
	number, err := strconv.ParseInt(strings.TrimPrefix(version, "v"), 10, 16)
	if request == nil || err != nil {
		return nil, fmt.Errorf("%q does not start with a request and its version", text)
	}
	if number > int64(request.MaxVersion()) {
		return nil, fmt.Errorf("%s has no version %d", name, number)
	}
	request.SetVersion(int16(number))
	written, err := (&reader{text: expandAcks(fields), names: p.names}).request(request)
	if err != nil {
		return nil, err
	}
	c.fill(request, written, p.names)
	c.fillShare(request, written, p.names)
	return request, c.producer.fill(request, written, p.names)
}

func requestNamed(name string) kmsg.Request {
	for key := int16(0); key <= kmsg.MaxKey; key++ {
		if kmsg.NameForKey(key) == name {
			return kmsg.RequestForKey(key)
		}
	}
	return nil
}

// answer adds a client's pending answer to the transcript, and says so if it came at the wrong time.
func (p *player) answer(c *client, due bounds) error {
	if c.pending == nil {
		return fmt.Errorf("%s has asked nothing", c.name)
	}
	left := max(patience, due.within) - time.Since(c.sentAt)
	got, err := c.wait(max(left, time.Second)) // an answer that is there already counts, however late it is asked for
	first := c.sentAt
	for err == nil && got.err == nil && tooSoon(got.response) && time.Since(first) < patience {
		time.Sleep(again)
		if err = c.send(c.request); err == nil {
			got, err = c.wait(patience)
		}
	}
	if err != nil {
		return fmt.Errorf("%s: %w", c.name, err)
	}
	took := got.at.Sub(first)
	if took < due.notBefore {
		p.note(fmt.Sprintf("%s< too early, after %.1fs", c.name, took.Seconds()))
	}
	if due.within > 0 && took > due.within {
		p.note(fmt.Sprintf("%s< too late, after %.1fs", c.name, took.Seconds()))
	}
	if got.err != nil {
		p.note(fmt.Sprintf("%s< (%v)", c.name, got.err))
		return nil
	}
	c.remember(got.response, p.names)
	c.rememberShare(got.response)
	c.producer.remember(c.name, c.request, got.response, p.names)
	p.entries = append(p.entries, entry{text: c.name + "<", message: got.response})
	return nil
}
