package broker

import "testing"

func TestPatternThatLooksLikeAShells(t *testing.T) {
	for expression, want := range map[string]bool{
		"nightly-*": true, "try|nightly*": true, "a-*-b": true, "(job_*)": true, "job-?": true, "job-??|try": true, "job-{a,b}": true,
		"job-[!a]": true, "nightly-.*|test-*": true,
		"": false, "try": false, "nightly-.*|try": false, `job-\d*`: false, "job-[0-9]*": false, "(ab)*": false, "(?:ab)*": false, `a\*`: false,
		"jobs?": false, "job-?[0-9]+": false, "a{1,2}": false, "(?i)job.*?": false, "[*?]": false, "(": false,
	} {
		if got := looksLikeShellPattern(expression); got != want {
			t.Errorf("%q: %v, want %v", expression, got, want)
		}
	}
}
