package conformance

import (
	_ "embed"
	"flag"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/chromedp/cdproto/accessibility"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

var (
	picturesFlag = flag.String("pictures", "", "TestPage: write pictures of each view to this directory")
	rewriteFlag  = flag.Bool("rewrite", false, "TestPage: write the pictures in docs/")
)

// docsPictures are the pictures that the documentation shows.
var docsPictures = map[string]string{"overview-wide-light": "page-overview.png", "group-wide-dark": "page-group.png"}

//go:embed testdata/page_checks.js
var pageChecks string

// checkCall returns an expression that calls a function of page_checks.js.
func checkCall(check string) string {
	return "(() => {" + strings.ReplaceAll(pageChecks, "export ", "") + "; return " + check + "() })()"
}

// inspect runs a function of page_checks.js, and returns what it has found.
func (w *browser) inspect(check string) []string {
	w.t.Helper()
	return eval[[]string](w, checkCall(check))
}

// review checks that the present view can be read on each screen and in each scheme, and
// takes its pictures.
func (p *pageRun) review(view string) {
	p.t.Helper()
	w := p.browser
	for _, s := range []screen{narrowScreen, wideScreen} {
		w.resize(s)
		for _, scheme := range []string{"dark", "light"} {
			w.prefer(scheme)
			name := view + "-" + s.name + "-" + scheme
			for _, check := range []string{"overflows", "faintTexts", "wordlessStates"} {
				if found := w.inspect(check); len(found) > 0 {
					p.t.Errorf("%s: %s: %q", name, check, found)
				}
			}
			if *picturesFlag != "" {
				w.check(os.MkdirAll(*picturesFlag, 0o755))
				w.photograph(filepath.Join(*picturesFlag, name+".png"))
			}
			if file := docsPictures[name]; file != "" && *rewriteFlag {
				w.photograph(filepath.Join("..", "docs", file))
			}
		}
		w.wantNames(view + "-" + s.name)
	}
}

// wantNames requires what a screen reader needs: landmarks, a heading, and a name for every
// control and table.
func (w *browser) wantNames(view string) {
	w.t.Helper()
	tree, err := chromedp.Call(w.ctx, accessibility.GetFullAXTree, accessibility.GetFullAXTreeParams{})
	w.check(err)
	value := func(v *accessibility.Value) string {
		if v == nil {
			return ""
		}
		return strings.Trim(string(v.Value), `" `)
	}
	named := strings.Fields("button link searchbox combobox table heading navigation region image columnheader rowheader")
	roles := map[string]bool{}
	for _, n := range tree.Nodes {
		if n.Ignored {
			continue
		}
		role := value(n.Role)
		if roles[role] = true; slices.Contains(named, role) && value(n.Name) == "" {
			w.t.Errorf("%s: a %s has no name", view, role)
		}
	}
	for _, role := range strings.Fields("banner navigation main heading table rowheader button") {
		if !roles[role] {
			w.t.Errorf("%s: there is no %s for a screen reader", view, role)
		}
	}
}

// tabTo presses Tab, or Shift-Tab, until the first match of a selector has the focus. The
// focus must be visible at each stop.
func (w *browser) tabTo(selector string) {
	w.t.Helper()
	for range 100 {
		if eval[bool](w, `document.activeElement === document.querySelector(%s)`, selector) {
			return
		}
		if eval[bool](w, `(document.activeElement.compareDocumentPosition(document.querySelector(%s)) & Node.DOCUMENT_POSITION_PRECEDING) > 0`, selector) {
			w.press(kb.Tab, kb.ModifierShift)
		} else {
			w.press(kb.Tab)
		}
		if eval[bool](w, `document.activeElement !== document.body && getComputedStyle(document.activeElement).outlineStyle === 'none'`) {
			w.t.Errorf("the focus is invisible on the way to %s", selector)
		}
	}
	w.t.Fatalf("the keyboard does not reach %s", selector)
}
