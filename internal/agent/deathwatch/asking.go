package deathwatch

import (
	"bufio"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// asking is one connection to a daemon or an agent.
type asking struct {
	c       *Client
	socket  string
	conn    net.Conn // nil if nobody listens there
	refusal string   // the last reason that was given
	broker  int32
	passed  bool                           // it has been given the control group
	served  bool                           // it has watched something
	named   map[registry.LeaseID]wish      // what the daemon was asked for and not told to forget
	refused map[registry.LeaseID]time.Time // of these, until when its refusal is taken for an answer
	watched map[registry.LeaseID]bool
}

// run talks with the daemon until there is nothing to be watched any more. It returns an error if
// the connection fails, or if all sessions are refused, so that another socket gets its turn.
func (k *asking) run(ctx context.Context) (err error) {
	if k.conn, err = (&net.Dialer{Timeout: dialLimit}).DialContext(ctx, "unix", k.socket); err != nil {
		return err
	}
	in := inbox{news: make(chan struct{}, 1)}
	var reading sync.WaitGroup
	defer func() {
		_ = k.conn.Close()
		reading.Wait()
		for lease := range k.watched {
			k.tell(ClientEvent{Lease: lease, Broker: k.broker, Reason: "the connection has ended"})
		}
	}()
	// Before it may be cut short: the later deadline is the one that counts.
	_ = k.conn.SetReadDeadline(time.Now().Add(greetLimit))
	stop := context.AfterFunc(ctx, func() { _ = k.conn.SetReadDeadline(time.Now()) })
	r := bufio.NewReaderSize(k.conn, maxMessage)
	err = k.greet(r)
	stop()
	if err != nil {
		return err
	}
	_ = k.conn.SetReadDeadline(time.Time{})
	reading.Go(func() { in.read(r) })
	retry := time.NewTimer(refusedPause)
	defer retry.Stop()
	for {
		sessions, _ := k.c.wanted()
		if len(sessions) == 0 {
			clear(k.watched) // taken back, which is nothing to be told
		}
		if len(sessions) == 0 || ctx.Err() != nil {
			return k.write(message{Op: opBye})
		}
		if err := k.name(sessions); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
		case <-k.c.changed:
		case <-in.news:
			answers, err := in.take()
			for _, a := range answers {
				k.answered(a)
			}
			if len(k.refused) > 0 && len(k.refused) == len(k.named) {
				return fmt.Errorf("refused: %s", k.refusal)
			}
			if err != nil {
				return err
			}
		case <-retry.C:
			if k.c.hasMoved() {
				return k.write(message{Op: opBye})
			}
			retry.Reset(refusedPause)
			for lease, until := range k.refused {
				if !time.Now().Before(until) {
					delete(k.refused, lease)
					delete(k.named, lease)
				}
			}
		}
	}
}

// greet reads who the daemon is.
func (k *asking) greet(r *bufio.Reader) error {
	line, err := readLine(r)
	if err != nil {
		return fmt.Errorf("read the greeting: %w", err)
	}
	var g greeting
	if err := json.Unmarshal(line, &g); err != nil {
		return fmt.Errorf("%w: %w", errMessage, err)
	}
	if g.Reason != "" {
		k.broker = g.Broker
		return fmt.Errorf("refused: %s", g.Reason)
	}
	if g.Version != protocolVersion || g.Cluster != k.c.clusterID() {
		return errors.New("it belongs to another cluster, or speaks another version")
	}
	k.broker = g.Broker
	return nil
}

// inbox holds what the daemon has said. It is read whether or not we are about to
// write, since the daemon does not read on until its answers are taken.
type inbox struct {
	news chan struct{}

	mu      sync.Mutex
	answers []answer
	err     error // that ended the reading
}

func (in *inbox) read(r *bufio.Reader) {
	for ok := true; ok; {
		var a answer
		line, err := readLine(r)
		if err == nil {
			err = json.Unmarshal(line, &a)
		}
		ok = in.put(a, err)
	}
}

// put keeps an answer; false if it is the last that is taken.
func (in *inbox) put(a answer, err error) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	if err == nil && len(in.answers) >= maxSessions {
		err = fmt.Errorf("%w: more answers than sessions", errMessage)
	}
	if err == nil {
		in.answers = append(in.answers, a)
	}
	in.err = err
	pause.Signal(in.news)
	return err == nil
}

func (in *inbox) take() ([]answer, error) {
	in.mu.Lock()
	defer in.mu.Unlock()
	answers := in.answers
	in.answers = nil
	return answers, in.err
}

// name makes what the daemon was told the same as what is wanted.
func (k *asking) name(sessions map[registry.LeaseID]wish) error {
	for lease := range k.named {
		if _, still := sessions[lease]; still {
			continue
		}
		delete(k.named, lease)
		delete(k.refused, lease)
		delete(k.watched, lease)
		if err := k.write(message{Op: opRemove, Lease: registry.LeaseText(lease)}); err != nil {
			return err
		}
	}
	for lease, w := range sessions {
		if k.named[lease] == w {
			continue
		}
		k.named[lease] = w
		delete(k.refused, lease)
		err := k.add(lease, w)
		if errors.Is(err, errMessage) {
			k.tell(ClientEvent{Lease: lease, Broker: k.broker, Reason: err.Error()})
			continue // its key is too long, and will not grow shorter
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (k *asking) add(lease registry.LeaseID, w wish) error {
	m := message{Op: opAdd, Lease: registry.LeaseText(lease), Key: w.key, Secret: hex.EncodeToString(w.secret[:])}
	tree := k.c.o.Tree
	if tree != nil {
		m.Op, m.First = opAddTree, tree.first
	}
	if tree == nil || tree.first || k.passed {
		return k.write(m)
	}
	line, err := encodeLine(m)
	if err != nil {
		return err
	}
	k.passed = true
	_ = k.conn.SetWriteDeadline(time.Now().Add(writeLimit))
	return tree.passCgroup(k.conn.(*net.UnixConn), line)
}

func (k *asking) answered(a answer) {
	lease, err := parseLease(a.Lease)
	if _, asked := k.named[lease]; err != nil || !asked {
		return // it was removed meanwhile
	}
	if a.Watched {
		if k.c.complained {
			k.c.log.Info("this process is watched now", "socket", k.socket)
		}
		k.served, k.c.complained = true, false
		k.watched[lease] = true
	} else {
		delete(k.watched, lease)
		k.refused[lease], k.refusal = time.Now().Add(refusedPause), a.Reason
	}
	k.tell(ClientEvent{Lease: lease, Watched: a.Watched, Broker: k.broker, Reason: a.Reason})
}

func (k *asking) tell(e ClientEvent) {
	k.c.log.Debug("the watch on a session has changed", "lease", registry.LeaseText(e.Lease), "watched", e.Watched, "broker", e.Broker, "reason", e.Reason)
	if f := k.c.o.Listener; f != nil {
		f(e)
	}
}

func (k *asking) write(m message) error {
	line, err := encodeLine(m)
	if err != nil {
		return err
	}
	_ = k.conn.SetWriteDeadline(time.Now().Add(writeLimit))
	_, err = k.conn.Write(line)
	return err
}
