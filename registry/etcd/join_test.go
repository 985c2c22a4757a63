package etcd

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"go.etcd.io/etcd/server/v3/embed"

	"github.com/muster-io/muster/internal/base/pause"
)

func TestBusyPeerIsNotTakenForStopped(t *testing.T) {
	t.Parallel()
	busy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		pause.Sleep(r.Context(), peerLimit*11/10)
		w.Header().Set("X-Etcd-Cluster-ID", "7")
	}))
	defer busy.Close()
	if peers, err := askPeers(t.Context(), &embed.Config{}, []string{busy.URL}, peerLimit); err != nil || peers[0].cluster != 7 {
		t.Errorf("got %+v, %v", peers, err)
	}
}
