package broker

import (
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/pages"
)

func TestEachFieldHasOneRow(t *testing.T) {
	withoutRow := strings.Fields("Page KafkaCredentials ZooKeeperCredentials Etcd Root ExplicitRoot Waiting AwaitRestore RecoveryWait FS Logger")
	var c Config
	rows := map[any]int{}
	for _, s := range c.Settings() {
		rows[s.field]++
	}
	for _, v := range []reflect.Value{reflect.ValueOf(&c).Elem(), reflect.ValueOf(&c.KafkaCredentials).Elem(), reflect.ValueOf(&c.ZooKeeperCredentials).Elem()} {
		for i := range v.NumField() {
			if !v.Type().Field(i).IsExported() { // no caller can set it
				continue
			}
			name, n := v.Type().Field(i).Name, rows[v.Field(i).Addr().Interface()]
			if n != 1 && !slices.Contains(withoutRow, name) {
				t.Errorf("%s has %d rows", name, n)
			}
		}
	}
}

// A daemon in a test acts like muster server, which sets each flag that has a plain default.
func TestFlagsAndDefaultConfigAgree(t *testing.T) {
	flags, defaults := DefaultConfig(), DefaultConfig()
	for _, s := range flags.Settings() {
		if s.DefaultText == "" {
			s.value().SetZero()
			if err := s.Set(s.Default); err != nil {
				t.Error(err)
			}
		}
	}
	if err1, err2 := flags.checkSettings(), defaults.checkSettings(); err1 != nil || err2 != nil || !reflect.DeepEqual(flags, defaults) {
		t.Errorf("the flags give %+v, %v\nDefaultConfig gives %+v, %v", flags, err1, defaults, err2)
	}
}

// A number within a flag's range reaches its field without overflow. Any other is refused by name.
func TestBoundsOfFlags(t *testing.T) {
	for _, s := range new(Config).Settings() {
		if err := s.Set(1.5); err == nil {
			t.Errorf("--%s takes a value of the wrong type", s.Flag)
		}
		if !s.isNumber() {
			continue
		}
		least, most := s.flagRange()
		for _, n := range []int64{max(least, 1), most} {
			if err := s.Set(n); err != nil || s.check() != nil || s.currentValue() != n {
				t.Errorf("--%s %d: got %v, %v", s.Flag, n, s.currentValue(), err)
			}
		}
		for _, n := range []int64{math.MinInt64, -1, least - 1, most + 1} {
			if n == 0 && s.zero == zeroIsUnset { // the range says "or 0 for the default"
				continue
			}
			if err := s.Set(n); err == nil || !strings.HasPrefix(err.Error(), "--"+s.Flag+" ") {
				t.Errorf("--%s %d: got %v", s.Flag, n, err)
			}
		}
	}
}

func TestGeneratedRanges(t *testing.T) {
	rows := [][]string{{"range", "flags"}}
	for _, s := range new(Config).Settings() {
		if !s.isNumber() {
			continue
		}
		text, flag := s.rangeText(s.flagRange()), "`--"+s.Flag+"`"
		if i := slices.IndexFunc(rows, func(row []string) bool { return row[0] == text }); i >= 0 {
			rows[i][1] += ", " + flag
		} else {
			rows = append(rows, []string{text, flag})
		}
	}
	pages.Section(t, "broker/testdata/setting-ranges.txt", "ranges", pages.Table(rows))
}
