package conformance

import (
	"net/url"
	"regexp"
	"testing"
)

func TestPageShowsNamesAsTyped(t *testing.T) {
	soakOnly(t, besideTheGate)
	t.Parallel()
	p := newPageRun(t)
	w := p.browser
	p.fill("orders", 2, 10)
	names := []string{"نامه\u200cها", "team \U0001F469\u200d\U0001F4BB", "two  spaces", "two spaces"}
	for _, name := range names {
		p.start("reader", nil, nil, append(p.consumeArgs(name, "m", "orders"), "--exit-at-end")...).exits(0, patience)
	}
	// The checks of shows collapse spaces, and innerText is what the browser has laid out.
	const shown = `Array.from(document.querySelectorAll('#groups th a'), (e) => e.innerText)`
	for _, name := range names[:2] {
		w.open(p.url + "?filter=" + url.QueryEscape(name))
		w.holds(shown+`.join('|') === %s`, name)
	}
	w.open(p.url + "?sort=name&filter=spaces")
	w.holds(shown+`.sort().join('|') === %s`, "two  spaces|two spaces")

	// These ids differ only in the middle.
	for _, region := range []string{"eu-west", "us-east"} {
		id := "payments-worker-" + region + "-1a-prod-consumer"
		p.start(region, nil, nil, p.consumeArgs("payments", id, "orders")...)
		joined := regexp.QuoteMeta(id) + ` joined`
		w.open(p.url)
		w.shows("#groups tr", `^payments .* `+joined+`$`)
		w.shows("#changes li", `payments: `+regexp.QuoteMeta(id)+` claimed `)
		p.openGroup("payments")
		w.shows("#picture thead th", joined)
	}
	w.resize(narrowScreen)
	w.holds(`(() => {
		const head = document.querySelector('#picture thead th:last-child time').getBoundingClientRect();
		return head.left >= document.querySelector('#picture thead th').getBoundingClientRect().right && head.right <= innerWidth;
	})()`)
	p.review("long-names")
}
