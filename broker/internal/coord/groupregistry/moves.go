package groupregistry

import (
	"time"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// handovers groups moves by topic and members.
func handovers(moves []group.Move) (list []registry.Handover) {
	untimed := make([]group.Transfer, len(moves))
	for i, m := range moves {
		untimed[i].Move = m
	}
	for _, t := range transfers(untimed) {
		list = append(list, t.Handover)
	}
	return list
}

// transfers groups partitions by topic, members and times. The result is not nil.
func transfers(partitions []group.Transfer) []registry.Transfer {
	type route struct {
		topic, from, to  string
		stopped, resumed int64
	}
	list, index := []registry.Transfer{}, map[route]int{}
	for _, t := range partitions {
		r := route{t.Topic, t.From, t.To, unixMillis(t.Stopped), unixMillis(t.Resumed)}
		i, ok := index[r]
		if !ok {
			i, index[r] = len(list), len(list)
			h := registry.Handover{Topic: r.topic, From: safetext.Abridge(r.from, maxNameBytes), To: safetext.Abridge(r.to, maxNameBytes)}
			list = append(list, registry.Transfer{Handover: h, Stopped: r.stopped, Resumed: r.resumed})
		}
		list[i].Partitions = append(list[i].Partitions, t.Partition)
	}
	return list
}

// fit returns the start of list that fits into so many bytes of JSON, and the bytes that are left.
func fit[T any](list []T, room int) ([]T, int) {
	for i, item := range list {
		value, err := registry.Encode(item)
		size := len(value) + len(",")
		if err != nil || size > room {
			return list[:i], room
		}
		room -= size
	}
	return list, room
}

// unixMillis returns 0 for the zero time.
func unixMillis(t time.Time) int64 { return max(t.UnixMilli(), 0) }
