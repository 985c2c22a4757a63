package private

import "testing"

// Kafka keeps a mark for ten years, so neither form may change.
func TestFormsOfMarks(t *testing.T) {
	for _, c := range []struct{ mark, plain, encoded string }{
		{LastingMark(50), "muster:50", "bAAAbXVzdGVyOjUw"},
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
