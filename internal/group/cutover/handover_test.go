package cutover

import (
	"slices"
	"testing"
)

// A former topic with many partitions must neither hide a loss in another topic nor remain as one.
func TestFindingsOfManyPartitionsKeepTheirTopics(t *testing.T) {
	var found Findings
	for _, topic := range []string{"former", "read"} {
		for number := range int32(3 * maxRanges) {
			found.Add(Range{Topic: topic, Partition: number, From: 5, To: 9, Cause: OutsideLog})
		}
	}
	left := found.Without(func(r Range) bool { return r.Topic == "former" })
	if got, want := left.Text(1), "read:0 offsets 5 to 8 or beyond (outside-log) and 59 more"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if none := left.Without(func(Range) bool { return true }); none.Result() != Intact || found.Count() != 6*maxRanges {
		t.Errorf("got %+v of %d partitions, want none of %d", none, found.Count(), 6*maxRanges)
	}
}

func TestLaterMovesPushOutNoLoss(t *testing.T) {
	move := func(cause Cause) Handover {
		return Handover{From: Muster, To: Kafka, Findings: Findings{Causes: map[Cause]int{cause: 1}}}
	}
	list := []Handover{{}, move(NoCopy)}
	for range 2 * maxHandovers {
		list = AppendHandover(list, move(Unseen))
	}
	if len(list) != maxHandovers || !slices.ContainsFunc(list, Handover.Suspect) {
		t.Errorf("got %d moves, want %d with the suspect one: %+v", len(list), maxHandovers, list)
	}
}
