package groupsettings

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/share"
)

func TestDeliverySettings(t *testing.T) {
	l := Standard()
	if !slices.IsSortedFunc(l.All(), func(a, b Setting) int { return strings.Compare(a.Name, b.Name) }) {
		t.Error("the settings are not sorted")
	}
	if got, want := l.settings(nil).delivery, (share.Settings{LockDuration: 30 * time.Second, DeliveryLimit: 5, MaxLocks: 2000, Renew: true, Reset: share.ResetEarliest}); got != want {
		t.Errorf("the defaults are %+v", got)
	}
	own, err := l.Resolve(map[string]string{lockDuration: "15000", deliveryLimit: " 2", maxLocks: "100", renew: "FALSE", isolation: "read_committed",
		offsetReset: "latest", deadLetterTopic: "dlq.a ", copyRecord: "True"})
	want := share.Settings{LockDuration: 15 * time.Second, DeliveryLimit: 2, MaxLocks: 100, ReadCommitted: true, Reset: share.ResetLatest, DeadLetterTopic: "dlq.a", CopyRecord: true}
	if got := l.settings(own).delivery; err != nil || got != want {
		t.Errorf("got %+v, %v", got, err)
	}
	for _, c := range [][3]string{
		{lockDuration, "14999", "--group-share-min-record-lock-duration-ms"}, {deliveryLimit, "11", "--group-share-max-delivery-count-limit"},
		{maxLocks, "4001", "--group-share-max-partition-max-record-locks"}, {maxLocks, "1e3", "a whole number"}, {renew, "yes", "true or false"},
		{isolation, "READ_COMMITTED", "or read_committed"}, {offsetReset, "none", "by_duration:"}, {deadLetterTopic, "__x", "internal"}, {deadLetterTopic, "a b", `"a b"`},
	} {
		if _, err := l.Resolve(map[string]string{c[0]: c[1]}); err == nil || !strings.Contains(err.Error(), c[2]) {
			t.Errorf("%q: %v", c, err)
		}
	}
	l.Share.Session.Min = time.Second
	if own, err := l.Resolve(map[string]string{"share.session.timeout.ms": "5000", SessionTimeout: "50000"}); !errors.Is(err, ErrConflict) || len(own) != 1 || own[SessionTimeout] == "" {
		t.Errorf("a session as long as the heartbeat interval: %v, %v", own, err)
	}
}

func TestResetByDuration(t *testing.T) {
	for text, want := range map[string]string{"PT1H": "1h0m0s", "p1dt2h3m4,5s": "26h3m4.5s", "P2D": "48h0m0s", "PT0S": "0s", "PT1H-1M": "59m0s", "-PT-1S": "1s",
		"P999999999D": "2562047h47m16.854s"} {
		if reset, ago, ok := parseReset("by_duration:" + text); !ok || reset != share.ResetByDuration || ago.String() != want {
			t.Errorf("%s: %v, %v, %t", text, reset, ago, ok)
		}
	}
	for _, text := range []string{"", "P", "PT", "P1DT", "1h", "P1M", "P1W", "-PT1S", "PT-1S", "PT1.5H", "PT1S1H"} {
		if _, _, ok := parseReset("by_duration:" + text); ok {
			t.Errorf("%q is accepted", text)
		}
	}
}
