package wire

import (
	"math"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestDistanceShowsTheConnectionOfAProducer(t *testing.T) {
	for _, c := range []struct {
		name     string
		produced []int32
		id, want int32
	}{
		{"the id follows", []int32{7, 8}, 9, 1},
		{"it has produced since", []int32{7, 8, 10, 11}, 9, 1},
		{"it has moved away", []int32{1, 2}, 9, 7},
		{"another process has used the id", []int32{4, 8, 9, 10}, 9, math.MaxInt32},
		{"the ids wrap around", []int32{math.MaxInt32}, math.MinInt32, 1},
	} {
		var p producer
		for _, id := range c.produced {
			p.note(&Request{Body: &kmsg.ProduceRequest{Acks: 1}, ClientID: "producer-1", correlationID: id})
		}
		if got := p.distance(c.id); got != c.want {
			t.Errorf("%s: the distance is %d, want %d", c.name, got, c.want)
		}
	}
}
