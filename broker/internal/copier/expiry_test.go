package copier

import (
	"fmt"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
)

func TestWhichVanishedOffsetsMayHaveExpired(t *testing.T) {
	ranAtKafka := func(f *facts) {
		for _, change := range (given{inspected, topic, wasAtKafka, ordinary(70), compared}) {
			change(f)
		}
	}
	for _, c := range []struct {
		name  string
		given given
		want  string
	}{
		{"the last commit", given{ranAtKafka, noOffset}, "70"},
		{"the last commit without an offset key", given{inspected, neverKeyed, noKey, topic, ordinary(70), compared, noOffset}, "70"},
		{"no daemon remembers the last commit", given{ranAtKafka, forgotten, noOffset}, "50"},
		{"the registry's offset has left the log too", given{ranAtKafka, forgotten, noOffset, logOf(60, 100)}, ""},
		{"the offset is there", given{ranAtKafka}, ""},
		{"the offset has vanished earlier", given{ranAtKafka, noOffset, compared}, ""},
		{"the offset has vanished before the daemons stopped", given{ranAtKafka, doubted(cutover.NoCopy), forgotten, noOffset}, ""},
		{"the offset would not expire", given{ranAtKafka, lastingAt(70), compared, noOffset}, ""},
		{"such an offset vanishes while no daemon runs", given{ranAtKafka, lastingAt(70), compared, forgotten, noOffset}, ""},
		{"an operator has deleted the offset key too", given{ranAtKafka, noKey, noOffset}, ""},
		{"the topic was created again", given{ranAtKafka, recreated, noOffset}, ""},
		{"the group is ignored", given{ranAtKafka, ignored, noOffset}, ""},
		{"the group has started at Kafka", given{ranAtKafka, taken, noOffset}, ""},
		{"the group has started at Muster", given{ranAtKafka, members, noOffset}, ""},
		{"the offset was another client's", given{ordinary(70), compared, noOffset}, ""},
	} {
		var got string
		for _, o := range c.given.facts().vanishedOffsets() {
			got += fmt.Sprint(o.Offset)
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

func TestOffsetsExpireOnlyAfterAKnownRetention(t *testing.T) {
	const week = 7 * 24 * time.Hour
	for _, c := range []struct {
		idle, retention time.Duration
		want            bool
	}{
		{week, week, true},
		{week - copyEvery, week, true},
		{week - time.Hour, week, false},
		{time.Minute - minSweep, time.Minute, true},
		{30 * time.Second, time.Minute, false},
		{week, 0, false},
	} {
		f := given{inspected, after(c.idle)}.facts()
		if got := f.outlasts(upstreaminfo.Retention{Minutes: int64(c.retention.Minutes())}); got != c.want {
			t.Errorf("idle for %s with a retention of %s: got %v, want %v", c.idle, c.retention, got, c.want)
		}
	}
}
