package page

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/inspect/advice"
	"github.com/muster-io/muster/internal/inspect/groups"
)

const (
	// maxStreams bounds the work that anybody who reaches the port can cause.
	maxStreams = 64
	// heartbeat is the longest silence on a stream. The page turns grey after four of them.
	heartbeat = time.Second
	// frameGap is the shortest time between two frames, so that a storm of changes is batched.
	frameGap = 100 * time.Millisecond
	// readerLimit is how long a browser has to take a frame.
	readerLimit = 10 * time.Second
)

// site is what all streams share.
type site struct {
	Sources
	commands   advice.Commands
	inventory  *poll[inventory]
	doctor     *poll[examination]
	estate     *poll[estate]
	etcd       *poll[etcdMembers]
	changes    *poll[changes]
	suspicions atomic.Int64 // at which the doctor is about to look again
	rows       atomic.Int64 // that the streams have reserved
}

func newSite(sources Sources) *site {
	s := &site{Sources: sources, commands: advice.New(sources.Endpoints, sources.Root)}
	if s.ClusterName != "" && strings.HasPrefix(advice.Endpoints(s.Endpoints), "https:") { // the address alone would lack a login
		s.commands = advice.Commands{}.With("profile", s.ClusterName)
	}
	s.inventory = newPoll(inventoryInterval, s.readInventory)
	s.doctor = newPoll(doctorInterval, s.examine)
	s.etcd = newPoll(inventoryInterval, s.readEtcdMembers)
	s.changes = newPoll(changesInterval, s.readChanges)
	s.estate = newPoll(surveyInterval, s.surveyEstate)
	return s
}

// admit counts a new stream, or says why there can be none.
func (h *Handler) admit() (*site, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case h.site == nil:
		return nil, errors.New("the daemon is starting")
	case h.ctx.Err() != nil:
		return nil, errors.New("the daemon is stopping")
	case h.streams == maxStreams:
		return nil, fmt.Errorf("%d pages are open on this daemon, which is the limit", maxStreams)
	}
	h.streams++
	h.done.Add(1)
	return h.site, nil
}

func (h *Handler) release() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.streams--
	h.done.Done()
}

// serveStream sends frames as server-sent events.
func (h *Handler) serveStream(w http.ResponseWriter, r *http.Request) {
	// Another site could not read the stream, but it could use up the limit.
	if from := r.Header.Get("Sec-Fetch-Site"); from == "cross-site" || from == "same-site" {
		http.Error(w, "only the page itself may open this stream", http.StatusForbidden)
		return
	}
	s, err := h.admit()
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	defer h.release()
	query, held := r.URL.Query(), int64(0)
	defer func() { s.rows.Add(-held) }()
	if err := s.reserve(&held, query); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	w.Header().Set("Content-Type", "text/event-stream")
	w.Header().Set("X-Accel-Buffering", "no") // or nginx would hold frames back
	w.Header().Set("Muster-Build", h.build)
	if r.Method == http.MethodHead {
		return
	}
	ctx, cancel := context.WithCancel(r.Context())
	defer context.AfterFunc(h.ctx, cancel)()

	control := http.NewResponseController(w)
	var work sync.WaitGroup
	defer work.Wait()
	defer cancel()
	work.Go(func() { // a blocked write must not delay the daemon's stop
		<-ctx.Done()
		_ = control.SetWriteDeadline(time.Now().Add(frameGap))
	})
	s.stream(ctx, query, func(data []byte) error {
		_ = control.SetWriteDeadline(time.Now().Add(readerLimit)) // replaces the server's, which is for a whole response
		if err := cmp.Or(ctx.Err(), s.reserve(&held, query)); err != nil {
			return err
		}
		if _, err := fmt.Fprintf(w, "data: %s\n\n", data); err != nil {
			return err
		}
		return control.Flush()
	})
}

// A view puts what one address of the page shows into a frame.
type view interface {
	render(o *groups.Observation, f *frame)
}

// stream sends the view that query names, and then its changes, until ctx ends or send fails.
func (s *site) stream(ctx context.Context, query url.Values, send func([]byte) error) {
	ctx, cancel := context.WithCancel(ctx)
	w := &watcher{ctx: ctx, cancel: cancel, wake: make(chan struct{}, 1)}
	defer w.work.Wait()
	defer cancel()

	var v view
	group := query.Get("group")
	if query.Get("view") == "cluster" {
		v, group = newClusterView(s, w), ""
	} else if query.Get("view") == "cutover" {
		v, group = newCutoverView(s, w), ""
	} else if group != "" {
		v = newGroupView(s, w, group)
	} else {
		v = newOverview(s, w)
	}
	changed, unsubscribe := s.Observer.Subscribe(group)
	defer unsubscribe()

	sent := map[string]*sentList{}
	for {
		o := s.Observer.Latest()
		f := newFrame(o, s.Broker, sent)
		f.Cluster = text(s.ClusterName)
		s.renderStatus(o, f)
		if !o.At.IsZero() {
			v.render(o, f)
		}
		data, err := json.Marshal(f)
		if err != nil || send(data) != nil || !pause.Sleep(ctx, frameGap) {
			return
		}
		select {
		case <-changed:
		case <-w.wake:
		case <-time.After(heartbeat - frameGap):
		case <-ctx.Done():
			return
		}
	}
}
