package history

import (
	"strings"
	"testing"
)

func TestWording(t *testing.T) {
	long := strings.Repeat("x", 70)
	names := Names{}
	for _, id := range []string{"a" + long, long + "1", long + "2", "a\nb"} {
		names.Add(id)
	}
	for stored, want := range map[string]string{
		"":                                  "",
		"joined":                            "me joined",
		"leaving":                           "me left",
		"member b joined":                   "b joined",
		"member b left":                     "b is gone",
		"b left":                            "b left",
		"members b and c left":              "b and c are gone",
		"b, c and 3 more joined":            "b, c and 3 more joined",
		"joined; member b joined; joined":   "me and b joined",
		"member b changed its subscription": "b changed its subscription",
		"the owner key of b-0 was deleted":  "its owner let go of it",
		"owner b-0 is gone":                 "its owner let go of it",
		"b is gone; topic t was deleted and created again; and 2 more": "b is gone; topic t was deleted and created again; and 2 more",
		"b died (its session ended); c died (its session ended)":       "b died (its session ended); c died (its session ended)",
		Short("a"+long) + " joined":                                    "a" + long + " joined",
		Short(long+"1") + " joined":                                    Short(long+"1") + " joined", // it could be either
		Short("a\nb") + " joined":                                      `a\nb joined`,
	} {
		if got := Format(names.Parse(stored, "me")); got != want {
			t.Errorf("%q reads %q, want %q", stored, got, want)
		}
	}
}
