package registration

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/daemons"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestDaemonDoesNotStartBesideAnOldOne(t *testing.T) {
	const of09, of010 = `{"version":1,"knows_epoch_marks":true}`, `{"version":1,"knows_epoch_marks":true,"knows_topic_marks":true}`
	for name, c := range map[string]struct {
		version, enrollment string
		killed, enrollsLate bool
		refusal             string
	}{
		"0.9":                           {version: "0.9.0-dev", enrollment: of09, refusal: "daemon 2 runs Muster 0.9.0-dev, and"},
		"0.9 of a packager":             {version: "acme-6", enrollment: of09, refusal: "daemon 2 runs Muster acme-6, and"},
		"0.8":                           {version: "0.8.0", enrollment: `{"version":1}`, refusal: "daemon 2 runs Muster 0.8.0, and"},
		"0.1":                           {refusal: "daemon 2 runs Muster 0.6 or earlier, and"},
		"0.3 after a downgrade":         {enrollment: of010, refusal: "daemon 2 runs Muster 0.6 or earlier, and"},
		"0.9, killed":                   {version: "0.9.0", enrollment: of09, killed: true},
		"0.10":                          {version: "0.10.0-dev.20270110000000+567bb2ef9de7", enrollment: of010},
		"0.10, not enrolled":            {version: "0.10.0"},
		"a packager's version":          {version: "acme-7", enrollment: of010},
		"a packager's version, just up": {version: "0.0.1", enrollment: of010, enrollsLate: true},
	} {
		bubble.Test(t, func(t *testing.T) {
			st := memory.New()
			other, err := registry.OpenSession(t.Context(), st, registry.SessionOptions{TTL: 6 * time.Second})
			if err != nil {
				t.Fatal(err)
			}
			defer other.Close(t.Context())
			put := func(key, value string, lease registry.LeaseID) {
				if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, []byte(value), lease)}}); err != nil {
					t.Error(err)
				}
			}
			lease := other.Lease()
			if c.killed {
				unrenewed, _ := st.Grant(t.Context(), 6*time.Second)
				lease = unrenewed.ID
			}
			put("/brokers/ids/2", fmt.Sprintf(`{"version":1,"host":"h","port":1,"muster_version":%q}`, c.version), lease)
			switch enroll := func() { put(daemons.Prefix("")+"2", c.enrollment, 0) }; {
			case c.enrollsLate:
				time.AfterFunc(time.Second, enroll)
			case c.enrollment != "":
				enroll()
			}

			err = newRegistration(t, st).Register(t.Context())
			if (err == nil) != (c.refusal == "") || err != nil && !strings.Contains(err.Error(), c.refusal) {
				t.Errorf("%s: got %v, want %q", name, err, c.refusal)
			}
			if kv, _, _ := registry.GetKey(t.Context(), st, "/brokers/ids/1"); (kv == nil) != (err != nil) {
				t.Errorf("%s: the start has ended with %v, and left the registration %v", name, err, kv)
			}
		})
	}
}
