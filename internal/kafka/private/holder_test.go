package private

import (
	"testing"

	"github.com/google/uuid"
)

// Kafka keeps a mark for ten years, so neither form may change.
func TestFormsOfMarks(t *testing.T) {
	for _, c := range []struct{ mark, plain, encoded string }{
		{LastingMark(50), "muster:50", "bAAAbXVzdGVyOjUw"},
		{EpochMark(50, 0, uuid.Nil), "muster:50@0", "bAAAbXVzdGVyOjUwQDA="},
		{EpochMark(50, 0, uuid.UUID{1}), "muster:50@0:AQAAAAAAAAAAAAAAAAAAAA", "bAAAbXVzdGVyOjUwQDA6QVFBQUFBQUFBQUFBQUFBQUFBQUFBQQ=="},
		{CopyMark("abc_-", 50), "muster-copy:abc_-:50", "bAAAbXVzdGVyLWNvcHk6YWJjXy06NTA="},
	} {
		if c.mark != c.plain || EncodeMark(c.mark) != c.encoded {
			t.Errorf("got %q and %q, want %q and %q", c.mark, EncodeMark(c.mark), c.plain, c.encoded)
		}
		if DecodeMark(c.encoded) != c.plain || DecodeMark(c.plain) != c.plain {
			t.Errorf("the forms of %q are decoded as %q and %q", c.plain, DecodeMark(c.encoded), DecodeMark(c.plain))
		}
	}
}

func TestMarkedEpoch(t *testing.T) {
	topic, other := uuid.UUID{1}, uuid.UUID{2}
	for metadata, want := range map[string]int32{
		EncodeMark(EpochMark(50, 0, topic)): 0,
		EpochMark(50, 7, topic):             7,
		EpochMark(50, 7, uuid.Nil):          7,
		"muster:50@7:":                      -1,
		"muster:50@7:AQ":                    -1,
		EpochMark(150, 7, topic):            -1, // a client has echoed it with another offset
		LastingMark(50):                     -1,
		"muster:50@-2":                      -1,
		"muster:50@2147483648":              -1,
		"7":                                 -1,
	} {
		if got, ok := ParseEpochMark(metadata, 50); ok != (want >= 0) || ok && got.In(topic, 7) != want {
			t.Errorf("ParseEpochMark(%q, 50) = %v, %v; want %d", metadata, got, ok, want)
		}
	}
	for _, foreign := range []MarkedEpoch{{0, other}, {8, uuid.Nil}} {
		if got := foreign.In(topic, 7); got != -1 {
			t.Errorf("%v counts as epoch %d", foreign, got)
		}
	}
}

func TestIsCopy(t *testing.T) {
	for metadata, want := range map[string]bool{
		CopyMark("c", 50):                   true,
		EncodeMark(CopyMark("c", 50)):       true,
		CopyMark("c", 150):                  false, // a client has echoed it with another offset
		EncodeMark(CopyMark("c", 150)):      false,
		EncodeMark(LastingMark(50)):         false,
		EncodeMark(CopyMark("c", 50)) + "!": false,
		"AQAAAAAAAAAy":                      false, // from Kafka Streams
		"bAAA":                              false,
		"":                                  false,
	} {
		if got := IsCopy(metadata, 50); got != want {
			t.Errorf("IsCopy(%q, 50) = %v", metadata, got)
		}
	}
}
