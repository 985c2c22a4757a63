package group_test

import (
	"strings"
	"testing"

	"github.com/muster-io/muster/broker/internal/coord/group"
)

func TestTooManyMatchesConcernOnlyTheirMembers(t *testing.T) {
	for cause, prepare := range map[string]func(*consumerDriver){
		"max.message.bytes":        func(d *consumerDriver) { d.recordBytes = 10_000 },
		"--group-max-memory-bytes": func(d *consumerDriver) { d.memory.Add(group.DefaultMaxMemory - 100_000) },
	} {
		d := newConsumerDriver(group.Config{}, 1)
		d.regexes = map[string]string{"wide": ".*"}
		for _, id := range []string{"a", "standby", "wide"} {
			wantErr(t, d.beat(id), nil)
		}
		prepare(d)
		d.resolve(5000)
		wantErr(t, d.beat("standby"), nil)
		if err := d.beat("wide"); err == nil || !strings.Contains(err.Error(), cause) {
			t.Errorf("got %v, want %q", err, cause)
		}
		for _, id := range []string{"newcomer", "a", "standby", "newcomer"} {
			wantErr(t, d.beat(id), nil)
		}
		if got, _ := d.Describe(name); got.State != "Stable" || got.Problem != "" {
			t.Errorf("the group is %s: %s", got.State, got.Problem)
		}
	}
}

func TestRegexMatchesWholeNames(t *testing.T) {
	for expr, want := range map[string]bool{`ab`: true, `a`: false, `b`: false, `a|ab`: true, `a|b`: false, `\Qab`: true, `(?i)AB`: true, `a.*?`: true, strings.Repeat(`\S`, 8000): false} {
		if re, err := group.CompileRegex(expr); err != nil || re.MatchString("ab") != want {
			t.Errorf("%.20s: want a match to be %t; error %v", expr, want, err)
		}
	}
}
