package page

import (
	"context"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"io/fs"
	"net/http"
	"path"
	"sync"

	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Sources is where the page gets its facts.
type Sources struct {
	// Observer is usually a *groups.Observer.
	Observer interface {
		Latest() *groups.Observation
		Subscribe(group string) (changed <-chan struct{}, cancel func())
	}
	Store registry.Store
	Root  registry.Root
	// Dialer reaches the daemons. It is usually that of the daemon that serves the page.
	Dialer groupapi.Dialer
	// Endpoints are those of etcd, for the commands that the page offers.
	Endpoints []string
	// Broker is the id of the daemon that serves the page.
	Broker int32
	// ClusterName is shown in the header and the title. It may be empty.
	ClusterName string
	// Etcd is as in doctor.Doctor, and may be nil.
	Etcd doctor.Etcd
	// Quorum lists the members of etcd. It may be nil.
	Quorum func(context.Context) (registry.Quorum, error)
	// ZooKeeperLogin is for the survey of the old ZooKeeper; see broker.Daemon.ZooKeeperLogin.
	ZooKeeperLogin oldzk.Login
}

// Handler serves the page at /, its files, and the stream of changes at /events.
type Handler struct {
	files map[string][]byte // by URL path
	build string            // a hash of files, so that an open page notices an upgrade

	ctx    context.Context // ends at Close
	cancel context.CancelFunc

	mu      sync.Mutex
	site    *site // nil before Start
	streams int
	done    sync.WaitGroup // of the streams
}

//go:embed static
var static embed.FS

// policy allows the page's own files and nothing else. With trusted types, the browser also
// refuses to parse any string as HTML.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"

// New returns a Handler whose page says that the daemon is starting, until Start is called.
func New() *Handler {
	h := &Handler{files: map[string][]byte{}}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	hash := sha256.New()
	names, _ := fs.Glob(static, "static/*") // embedded files cannot fail
	for _, name := range names {
		data, _ := static.ReadFile(name)
		hash.Write(data)
		if name == "static/index.html" {
			name = ""
		}
		h.files["/"+name] = data
	}
	h.build = hex.EncodeToString(hash.Sum(nil)[:8])
	return h
}

// Start makes the page show the facts of s. Call it once.
func (h *Handler) Start(s Sources) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.site = newSite(s)
}

// Close ends all streams and refuses new ones. When it returns, nothing uses the Sources.
func (h *Handler) Close() {
	h.mu.Lock()
	h.cancel() // under the lock, so that no stream is admitted during the wait
	h.mu.Unlock()
	h.done.Wait()
}

// ServeHTTP answers GET and HEAD, and refuses other methods.
func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	header := w.Header()
	header.Set("Content-Security-Policy", policy)
	header.Set("X-Content-Type-Options", "nosniff")
	header.Set("Referrer-Policy", "no-referrer")
	header.Set("Cache-Control", "no-store")
	switch data, isFile := h.files[r.URL.Path]; {
	case r.Method != http.MethodGet && r.Method != http.MethodHead:
		header.Set("Allow", "GET, HEAD")
		http.Error(w, "the page only reads", http.StatusMethodNotAllowed)
	case r.URL.Path == "/events":
		h.serveStream(w, r)
	case isFile:
		header.Set("Content-Type", contentType(r.URL.Path))
		_, _ = w.Write(data) // the browser has gone
	default:
		http.NotFound(w, r)
	}
}

// contentType does not use package mime, whose answers depend on the machine's files.
func contentType(name string) string {
	switch path.Ext(name) {
	case ".js":
		return "text/javascript; charset=utf-8"
	case ".css":
		return "text/css; charset=utf-8"
	case ".svg":
		return "image/svg+xml"
	}
	return "text/html; charset=utf-8"
}
