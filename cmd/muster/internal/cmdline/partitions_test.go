package cmdline

import (
	"errors"
	"fmt"
	"strings"
	"testing"
)

// topics has four partitions of each topic, at the home broker 1.
type topics []string

func (t topics) Homes(topic string) (map[int32]int32, error) {
	for _, name := range t {
		if name == topic {
			return map[int32]int32{0: 1, 1: 1, 2: 1, 3: 1}, nil
		}
	}
	return nil, nil
}

func (t topics) Default() (string, error) {
	if len(t) > 1 {
		return "", errors.New("several topics")
	}
	return t[0], nil
}

func TestNamesOfPartitions(t *testing.T) {
	one, several := topics{"orders"}, topics{"orders", "orders-2", "7"}
	for _, c := range []struct {
		known      topics
		text, want string
	}{
		{one, "orders", "[{orders []}]"},
		{one, "orders:3", "[{orders [3]}]"},
		{one, "orders/3", "[{orders [3]}]"},
		{one, "orders-3", "[{orders [3]}]"},
		{one, "3", "[{orders [3]}]"},
		{one, "3, 0", "[{orders [0 3]}]"},
		{one, "orders:0-2,7", "[{orders [0 1 2 7]}]"},
		{one, "orders:1–3", "[{orders [1 2 3]}]"},
		{one, "orders/1-3", "[{orders [3]}]"},
		{one, "orders/0-2", "[{orders [0 1 2]}]"},
		{one, "1-0", "[{orders [0]}]"},
		{one, "orders:3 audit:0", "[{orders [3]} {audit [0]}]"},
		{one, "audit:0,orders:0-1,3", "[{audit [0]} {orders [0 1 3]}]"},
		{one, "audit-3", "[{audit-3 []}]"},
		{several, "orders-2", "[{orders-2 []}]"},
		{several, "orders-2-1", "[{orders-2 [1]}]"},
		{several, "7", "[{7 []}]"},
		{several, "3", "needs its topic, as in TOPIC:3: several topics"},
		{one, "1-3", "ambiguous: write orders:3 for the partition with that key, or orders:1-3 for the range"},
		{one, "orders 3", "want TOPIC or"},
		{one, "orders:", "want TOPIC or"},
		{one, "orders:-1", "want TOPIC or"},
		{one, "", "want TOPIC or"},
		{one, "orders:3-1", "runs backwards"},
		{one, "orders:0-99999999999", "want partitions from 0 to"},
	} {
		names, err := ParsePartitions("--topic", c.text)
		var list []Partitions
		if err == nil {
			list, err = ResolveAll(names, c.known)
		}
		got := fmt.Sprint(list)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) {
			t.Errorf("%q among %v: got %s, want %s", c.text, c.known, got, c.want)
		}
	}
}
