package problem

import (
	"fmt"
	"regexp"
	"slices"
	"testing"

	"github.com/muster-io/muster/internal/testkit/pages"
)

func TestRowsAreComplete(t *testing.T) {
	kindForm, codeForm := regexp.MustCompile(`^[a-z_]*$`), regexp.MustCompile(`^[a-z-]+$`)
	kinds, codes := map[string]bool{}, map[string]bool{}
	for _, r := range all {
		if codes[r.Code] || kinds[r.Kind] || !kindForm.MatchString(r.Kind) || !codeForm.MatchString(r.Code) {
			t.Errorf("%q (%q): a name is taken or malformed", r.Code, r.Kind)
		}
		codes[r.Code] = true
		kinds[r.Kind] = r.Kind != ""
		if r.Means == "" || r.Do == "" || !slices.Contains([]string{Error, Warning, Notice}, r.Severity) {
			t.Errorf("%s lacks its meaning, advice or severity", r.Code)
		}
		if r.Kind != "" && r.Severity == Notice {
			t.Errorf("%s is a notice, so the doctor would be content while the status is not", r.Code)
		}
		for _, kind := range r.ToldBy {
			if _, known := OfKind(kind); !known {
				t.Errorf("%s is told by %q, which has no row", r.Code, kind)
			}
		}
	}
	for _, r := range ofDoctor {
		if r.Kind != "" {
			t.Errorf("%s has a kind, but is not among the problems that daemons observe", r.Code)
		}
	}
}

func TestCausesPrecedeTheirEffects(t *testing.T) {
	for i, r := range ofGroups {
		if r.Kind == "" || r.See == "" {
			t.Errorf("%s lacks its kind or its command", r.Code)
		}
		for _, kind := range r.Explains {
			if !slices.ContainsFunc(ofGroups[i+1:], func(effect Row) bool { return effect.Kind == kind }) {
				t.Errorf("%s explains %q, which does not follow it", r.Kind, kind)
			}
		}
	}
}

func TestGeneratedProblems(t *testing.T) {
	problems := [][]string{{"problem", "label", "severity", "delay", "what it means", "what to do"}}
	findings := [][]string{{"problem", "severity", "what it means", "what to do"}}
	for _, r := range all {
		name := "`" + r.Name() + "`"
		if r.Kind == "" {
			if r.Name() != r.Code {
				name += " (code `" + r.Code + "`)"
			}
			findings = append(findings, []string{name, r.Severity, pages.Prose(r.Means), pages.Prose(r.Do)})
			continue
		}
		delay := "none"
		if r.Delay > 0 {
			delay = fmt.Sprintf("%.0f s", r.Delay.Seconds())
		}
		problems = append(problems, []string{name, "`" + r.Kind + "`", r.Severity, delay, pages.Prose(r.Means), pages.Prose(r.Do)})
	}
	pages.Section(t, "docs/problems.md", "problems", pages.Table(problems))
	pages.Section(t, "docs/problems.md", "findings", pages.Table(findings))
}
