package conformance

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	cdpnetwork "github.com/chromedp/cdproto/network"
	cdppage "github.com/chromedp/cdproto/page"
	"github.com/chromedp/chromedp"
)

// proxyHost is a name that the browser resolves to loopback. Unlike localhost, it does not make
// plain http a secure context.
const proxyHost = "muster.test"

// browser is a headless Chromium with one tab.
type browser struct {
	t   testing.TB
	ctx context.Context

	mu       sync.Mutex
	requests []string // URLs
	console  []string // all messages, and dialogs
}

// newBrowser starts a browser with a fresh profile, which ends with the test. As root,
// chromedp adds --no-sandbox. The browser also ends when this process does, because it is
// driven through a pipe.
func newBrowser(b *sandbox) *browser {
	b.t.Helper()
	need(b.t, "chromium")
	path, _ := exec.LookPath("chromium")
	options := []chromedp.ExecAllocatorOption{chromedp.ExecPath(path), chromedp.UserDataDir(b.path("chromium")), chromedp.StartTimeout(patience),
		chromedp.Flag("host-resolver-rules", "MAP "+proxyHost+" 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1")}
	for _, name := range strings.Fields("headless disable-gpu disable-quic no-first-run disable-background-networking disable-component-update disable-sync no-proxy-server") {
		options = append(options, chromedp.Flag(name, true))
	}
	allocator, release := chromedp.NewExecAllocator(context.Background(), options...)
	ctx, cancel := chromedp.NewContext(allocator)
	b.t.Cleanup(func() {
		// An orderly end, or its helper processes would write to the profile while it is removed.
		limited, stop := context.WithTimeout(ctx, patience)
		defer stop()
		chromedp.Cancel(limited)
		cancel()
		release()
	})
	w := &browser{t: b.t, ctx: ctx}
	w.check(chromedp.Listen(ctx, w.note))
	messages := chromedp.Console(ctx)
	go func() { // ends with ctx
		for m, err := range messages {
			if err != nil {
				return
			}
			w.mu.Lock()
			w.console = append(w.console, m.String())
			w.mu.Unlock()
		}
	}()
	w.resize(wideScreen)
	return w
}

func (w *browser) note(event any) {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch e := event.(type) {
	case *cdpnetwork.EventRequestWillBeSent:
		w.requests = append(w.requests, e.Request.URL)
	case *cdppage.EventJavascriptDialogOpening:
		w.console = append(w.console, "dialog: "+e.Message)
	}
}

func (w *browser) check(err error) {
	w.t.Helper()
	if err != nil {
		w.t.Fatalf("browser: %v", err)
	}
}

// act runs an action, and returns its result.
func act[T any](w *browser, action chromedp.Action[T]) T {
	w.t.Helper()
	ctx, cancel := context.WithTimeout(w.ctx, patience)
	defer cancel()
	result, err := chromedp.Run(ctx, action)
	w.check(err)
	return result
}

// eval evaluates an expression in the page. Each %s in it stands for an argument, as JSON.
func eval[T any](w *browser, expression string, args ...any) T {
	w.t.Helper()
	for _, arg := range args {
		data, _ := json.Marshal(arg)
		expression = strings.Replace(expression, "%s", string(data), 1)
	}
	return act(w, chromedp.Evaluate[T](expression, chromedp.EvalAwaitPromise))
}

func (w *browser) open(url string) { w.t.Helper(); act(w, chromedp.Navigate(url)) }

// press types text, or the keys of package kb.
func (w *browser) press(keys string, modifiers ...chromedp.Modifier) {
	w.t.Helper()
	act(w, chromedp.KeyEvent(keys, chromedp.KeyModifiers(modifiers...)))
}

// click clicks the first match of a selector, wherever live updates may move it.
func (w *browser) click(selector string) {
	w.t.Helper()
	eval[bool](w, `document.querySelector(%s).click(), true`, selector)
}

// text returns the visible text of a selector's matches: a line for each, with single spaces.
func (w *browser) text(selector string) string {
	w.t.Helper()
	return eval[string](w, `Array.from(document.querySelectorAll(%s)).filter((e) => e.checkVisibility())
		.map((e) => e.innerText.replace(/\s+/g, ' ').trim()).join('\n')`, selector)
}

// shows waits until the text of a selector matches a pattern, in which ^ and $ match at each line.
func (w *browser) shows(selector, pattern string) {
	w.t.Helper()
	re := regexp.MustCompile("(?m)" + pattern)
	w.await(func() string {
		if got := w.text(selector); !re.MatchString(got) {
			return fmt.Sprintf("%s does not match %s:\n%s", selector, pattern, got)
		}
		return ""
	})
}

// holds waits until an expression is true.
func (w *browser) holds(expression string, args ...any) {
	w.t.Helper()
	w.await(func() string {
		if !eval[bool](w, "Boolean("+expression+")", args...) {
			return fmt.Sprint("not true: ", expression, " ", args)
		}
		return ""
	})
}

// await waits until there is no complaint.
func (w *browser) await(complain func() string) {
	w.t.Helper()
	for end := time.Now().Add(patience); ; time.Sleep(25 * time.Millisecond) {
		complaint := complain()
		if complaint == "" {
			return
		}
		if time.Now().After(end) {
			w.t.Fatalf("after %s: %s\nthe page: %s\nits console: %q", patience, complaint, w.text("body"), w.messages())
		}
	}
}

func (w *browser) messages() []string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.console
}

// wantQuiet requires an empty console, and that all requests went below base.
func (w *browser) wantQuiet(base string) {
	w.t.Helper()
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.console) > 0 || len(w.requests) == 0 {
		w.t.Errorf("after %d requests, the console has %q", len(w.requests), w.console)
	}
	for _, url := range w.requests {
		if !strings.HasPrefix(url, base) {
			w.t.Errorf("a request went to %s", url)
		}
	}
}

// screen is the size of a window, in CSS pixels.
type screen struct {
	name          string
	width, height int64
}

var (
	wideScreen   = screen{"wide", 1280, 600}
	narrowScreen = screen{"narrow", 375, 700}
)

func (w *browser) resize(s screen) {
	w.t.Helper()
	act(w, chromedp.EmulateViewport(s.width, s.height))
}

// prefer sets the colour scheme: light or dark.
func (w *browser) prefer(scheme string) {
	w.t.Helper()
	_, err := chromedp.Call(w.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
		Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}}})
	w.check(err)
}

// photograph writes the whole page to a PNG file.
func (w *browser) photograph(path string) {
	w.t.Helper()
	w.check(os.WriteFile(path, act(w, chromedp.FullScreenshot(100)), 0o644))
}
