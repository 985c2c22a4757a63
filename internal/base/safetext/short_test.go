package safetext

import "testing"

func TestShortForms(t *testing.T) {
	for _, c := range [][2]string{
		{Clip("abc", 3), "abc"},
		{Clip("aéb", 2), "a"},
		{Clip("é", 0), ""},
		{Clip("\x80\x80\x80\x80\x80\x80", 5), "\x80\x80\x80\x80\x80"},
		{Abridge("abc", 3), "abc"},
		{Abridge("a€b", 3), "a…"},
		{Count(0, "key"), "0 keys"},
		{Count(int64(1), "key"), "1 key"},
		{List(nil, 2), ""},
		{List([]string{"a", "b"}, 2), "a, b"},
		{List([]string{"a", "b", "c"}, 2), "a, b and 1 more"},
		{Ranges(nil), ""},
		{Ranges([]int32{0, 1, 2, 4, 6, 7}), "0-2,4,6-7"},
	} {
		if c[0] != c[1] {
			t.Errorf("got %q, want %q", c[0], c[1])
		}
	}
}
