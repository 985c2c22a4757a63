package coordkeys

import (
	"strconv"

	"github.com/muster-io/muster/internal/kafka/txnrecord"
)

func pendingName(p *txnrecord.Pending) string {
	return escape(p.Of.Group) + "/pending/" + escape(p.Of.Topic) + "/" + strconv.Itoa(int(p.Of.Partition)) + "/" + strconv.FormatInt(p.ProducerID, 10)
}

type transactionJSON struct {
	Producer   int64              `json:"producer_id"`
	Epoch      int16              `json:"producer_epoch"`
	State      string             `json:"state"`
	Number     int32              `json:"transaction"`
	TimeoutMs  int32              `json:"timeout_ms"`
	Started    string             `json:"started,omitempty"`
	Partitions map[string][]int32 `json:"partitions,omitempty"`
}

type pendingJSON struct {
	offsetJSON
	Producer  int64 `json:"producer_id"`
	Number    int32 `json:"transaction"`
	Overtaken bool  `json:"overtaken,omitempty"`
}

// readTransaction and readPending are like readOffset.
func readTransaction(r Record) (key, value any) {
	t, err := txnrecord.ReadTransaction(r.Key, r.Value)
	if err != nil {
		return nil, nil
	}
	key = map[string]string{"transactional_id": t.ID}
	if r.Value == nil {
		return key, nil
	}
	out := transactionJSON{t.Producer.ID, t.Producer.Epoch, t.State.String(), t.Number, t.TimeoutMs, timeText(t.StartedMs), map[string][]int32{}}
	for _, p := range t.Partitions {
		out.Partitions[p.Topic] = append(out.Partitions[p.Topic], p.Number)
	}
	return key, out
}

func readPending(r Record) (key, value any) {
	p, err := txnrecord.ReadPending(r.Key, r.Value)
	if err != nil {
		return nil, nil
	}
	key = keyJSON{Group: p.Of.Group, Topic: p.Of.Topic, Partition: &p.Of.Partition}
	if r.Value == nil {
		return key, nil
	}
	return key, pendingJSON{readableOffset(p.Commit), p.ProducerID, p.Number, p.Overtaken}
}
