//go:build e2e

package dashboard

import (
	"context"
	_ "embed"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	cdpnetwork "github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

//go:embed testdata/faults.js
var faults string

// markLeaving sets window.leaving during the click or key press that starts to load another page. The old page stays for a moment, and
// must not satisfy the test's next step. A form navigates in a later task, so its submission counts too.
const markLeaving = `
	navigation.addEventListener('navigate', e => window.leaving ||= !e.destination.sameDocument && e.downloadRequest === null);
	addEventListener('submit', e => window.leaving ||= !e.defaultPrevented);`

// pageTimeout is how long a page may take to show something, on a machine that is busy.
const pageTimeout = time.Minute

// browserHost is a name that the browser resolves to 127.0.0.1. Unlike localhost it is no secure context, so requests have no Sec-Fetch headers.
const browserHost = "queue.test"

// browser is a Chromium with one tab. The test fails if a page writes something to the console, or asks another host.
type browser struct {
	t    testing.TB
	ctx  context.Context
	base string // of all addresses
	at   string // which page, for errors

	language string        // that pages must have
	patience time.Duration // how long until waits

	refused []string // the statuses and network errors that the page can't but get: the browser writes them to the console

	mu   sync.Mutex // guards said
	said []string   // what no page should
}

// findChromium prefers the headless shell, which is the same engine without the browser's user interface, and takes less CPU time.
func findChromium(t testing.TB) string {
	t.Helper()
	if _, err := exec.LookPath("chromium-headless-shell"); err == nil {
		return testmode.NeedProgram(t, "chromium-headless-shell")
	}
	return testmode.NeedProgram(t, "chromium")
}

// openBrowser starts a browser for a server. For a node of the production set-up, it trusts the CA and logs in.
func openBrowser(t testing.TB, s *harness.Process) *browser {
	t.Helper()
	if s.Production == nil {
		return newTab(t, newChromium(t), s)
	}

	b := newTab(t, newChromium(t, trusting(t, s.Production.CA)), s)
	b.loginAsOperator(s.Production)
	return b
}

// newChromium prepares a browser, which starts with its first tab.
func newChromium(t testing.TB, more ...chromedp.ExecAllocatorOption) context.Context {
	t.Helper()
	path := findChromium(t)
	options := append(chromedp.DefaultExecAllocatorOptions[:], chromedp.ExecPath(path), chromedp.WSURLReadTimeout(pageTimeout),
		chromedp.Flag("host-resolver-rules", "MAP "+browserHost+" 127.0.0.1"), chromedp.Flag("no-proxy-server", true),
		chromedp.Flag("disable-lcd-text", true)) // colored edges would enlarge the pictures of the manual
	if os.Getuid() == 0 {
		options = append(options, chromedp.NoSandbox) // root has none
	}
	ctx, cancel := chromedp.NewExecAllocator(t.Context(), append(options, more...)...)
	t.Cleanup(cancel)
	return ctx
}

// newTab opens a tab in the browser of parent, and starts the browser if there is none.
func newTab(t testing.TB, parent context.Context, s *harness.Process, options ...chromedp.ContextOption) *browser {
	t.Helper()
	ctx, cancel := chromedp.NewContext(parent, options...)
	t.Cleanup(cancel)
	b := &browser{t: t, ctx: ctx, base: s.URL("/"), patience: pageTimeout}
	note := func(format string, args ...any) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.said = append(b.said, fmt.Sprintf(format, args...))
	}
	messages := chromedp.Console(ctx)
	go func() {
		for m, err := range messages {
			if err != nil {
				return
			}
			// Whether this warning comes depends on how long a page stays open before its scripts run, if they do.
			if !strings.Contains(fmt.Sprint(m), "was preloaded using link preload but not used") {
				note("console: %v (%s:%d)", m, m.URL, m.Line)
			}
		}
	}()
	if err := chromedp.Listen(ctx, func(event any) {
		if e, ok := event.(*cdpnetwork.EventRequestWillBeSent); ok {
			if u, err := url.Parse(e.Request.URL); err != nil || u.Host != s.HTTP && u.Scheme != "blob" && u.Scheme != "data" {
				note("it asks %s", e.Request.URL)
			}
		}
	}); err != nil {
		t.Fatal(err)
	}
	if _, err := chromedp.Call(ctx, cdpnetwork.Enable, cdpnetwork.EnableParams{}); err != nil {
		t.Fatal(err)
	}
	if _, err := chromedp.Call(ctx, page.AddScriptToEvaluateOnNewDocument, page.AddScriptToEvaluateOnNewDocumentParams{Source: markLeaving}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.check)
	return b
}

// check reports what pages have said since the last time.
func (b *browser) check() {
	b.t.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, text := range b.said {
		if _, status, ok := strings.Cut(text, "with a status of "); ok && slices.Contains(b.refused, status[:3]) {
			continue
		}
		if _, cause, ok := strings.Cut(text, "net::"); ok && slices.Contains(b.refused, strings.Fields(cause)[0]) {
			continue
		}
		b.t.Errorf("%s: %s", b.at, text)
	}
	b.said = nil
}

func (b *browser) do(steps ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.ctx, pageTimeout)
	defer cancel()
	if err := chromedp.Do(ctx, steps...); err != nil {
		b.t.Fatalf("%s: %v", b.at, err)
	}
}

// look is how the pages are to look.
type look struct {
	language, colors string // "en" or "ja", "light" or "dark"
	phone            bool
}

func (b *browser) as(l look) {
	b.t.Helper()
	width, height := int64(1280), int64(900)
	if l.phone {
		width, height = 390, 844
	}
	b.do(chromedp.EmulateViewport(width, height, func(p *emulation.SetDeviceMetricsOverrideParams, _ *emulation.SetTouchEmulationEnabledParams) {
		p.Mobile = l.phone
	}))
	colors := emulation.SetEmulatedMediaParams{Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: l.colors}}}
	if _, err := chromedp.Call(b.ctx, emulation.SetEmulatedMedia, colors); err != nil {
		b.t.Fatal(err)
	}
	agent, err := chromedp.Run(b.ctx, chromedp.Evaluate[string]("navigator.userAgent"))
	if err == nil {
		_, err = chromedp.Call(b.ctx, emulation.SetUserAgentOverride, emulation.SetUserAgentOverrideParams{UserAgent: agent, AcceptLanguage: l.language})
	}
	if err != nil {
		b.t.Fatal(err)
	}
	b.language = l.language
}

// open shows a page and waits until its data are there.
func (b *browser) open(path string) {
	b.t.Helper()
	b.check()
	b.at = path
	b.do(chromedp.Navigate(b.base + path))
	b.until(`document.querySelector('main > *') && !document.querySelector('[aria-busy]') && document.documentElement.lang === '` + b.language + `'`)
}

// until waits for a condition in the page, or in the next one if this one is being left.
func (b *browser) until(condition string) {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.ctx, b.patience)
	defer cancel()
	for ctx.Err() == nil {
		if ok, err := chromedp.Run(ctx, chromedp.Evaluate[bool]("!window.leaving && !!("+condition+")")); err == nil && ok {
			return
		}
		time.Sleep(20 * time.Millisecond)
	}
	text, _ := chromedp.Run(b.ctx, chromedp.Evaluate[string]("document.body.innerText"))
	b.t.Fatalf("%s: it never came to %s; the page says\n%s", b.at, condition, text)
}

// reads waits until the page has a text.
func (b *browser) reads(text string) {
	b.t.Helper()
	b.until(`document.body.innerText.replaceAll('\xa0', ' ').includes(` + strconv.Quote(text) + `)`)
}

// click finds a button, a link or a box by its text or name, in the dialog if there is one, and clicks where people would.
// A live update can move or replace the element before the click arrives. Such a click is discarded and repeated.
func (b *browser) click(name string) {
	b.t.Helper()
	aim := `(() => {
		const all = [...(document.querySelector('dialog[open]') || document).querySelectorAll('a, button, input[type=checkbox], input[type=search], summary')];
		const e = all.find(e => e.checkVisibility() && !e.disabled && (e.getAttribute('aria-label') || e.textContent).trim().startsWith(` + strconv.Quote(name) + `));
		if (!e) return null;
		e.scrollIntoView({block: 'center'});
		const r = e.getClientRects()[0], x = r.x + r.width / 2, y = r.y + r.height / 2, top = document.elementFromPoint(x, y);
		if (!e.contains(top) && !top?.contains(e)) return null;
		window.aim?.guard.abort();
		const aim = window.aim = {at: [x, y], missed: true, guard: new AbortController()};
		for (const type of ['pointerdown', 'click']) addEventListener(type, event => {
			if (event.target !== top && !e.contains(event.target)) {
				event.preventDefault();
				event.stopImmediatePropagation();
			} else if (type === 'click') aim.missed = false;
		}, {capture: true, once: true, signal: aim.guard.signal});
		return true;
	})()`
	for missed, late := true, time.Now().Add(b.patience); missed; {
		if time.Now().After(late) {
			b.t.Fatalf("%s: every click missed %s", b.at, name)
		}
		b.until(aim)
		at, err := chromedp.Run(b.ctx, chromedp.Evaluate[[]float64]("window.aim?.at ?? []"))
		if err != nil || len(at) != 2 { // another page is loading
			continue
		}
		b.do(chromedp.MouseClickXY(at[0], at[1]))
		missed, _ = chromedp.Run(b.ctx, chromedp.Evaluate[bool]("window.aim?.missed === true")) // fails if the click left the page
	}
	if strings.HasSuffix(name, "…") { // a question follows: the next click is for it
		b.until(`document.querySelector('dialog[open]') && !document.querySelector('dialog [aria-busy]')`)
	}
}

// write types a text where the cursor is, in place of what is there.
func (b *browser) write(text string) {
	b.t.Helper()
	b.until(`document.activeElement.matches('input, textarea')`)
	b.do(chromedp.Func(func(ctx context.Context, _ *chromedp.Target) error {
		_, err := chromedp.Run(ctx, chromedp.Evaluate[any]("document.activeElement.select()"))
		return err
	}), chromedp.KeyEvent(text))
}

func (b *browser) text(selector string) string {
	b.t.Helper()
	text, err := chromedp.Run(b.ctx, chromedp.Evaluate[string](`document.querySelector(`+strconv.Quote(selector)+`).innerText`))
	if err != nil {
		b.t.Fatalf("%s: %v", b.at, err)
	}
	return text
}

// login fills in the page to log in, with the keyboard.
func (b *browser) login(name, password string) {
	b.t.Helper()
	b.until(`document.activeElement.id === 'user'`)
	b.write(name)
	b.do(chromedp.KeyEvent(kb.Tab))
	b.write(password)
	b.do(chromedp.KeyEvent(kb.Enter))
}

// faults says what is wrong with how the page looks.
func (b *browser) faults() []string {
	b.t.Helper()
	list, err := chromedp.Run(b.ctx, chromedp.Evaluate[[]string](strings.TrimSpace(faults)))
	if err != nil {
		b.t.Fatalf("%s: %v", b.at, err)
	}
	return list
}

// faultsOfDialogs opens the dialog behind each button that has one, and says what is wrong with how it looks.
func (b *browser) faultsOfDialogs() (found []string) {
	b.t.Helper()
	const buttons = `[...document.querySelectorAll('main button')].filter(e => e.checkVisibility() && e.textContent.endsWith('…'))`
	n, err := chromedp.Run(b.ctx, chromedp.Evaluate[int](buttons+`.length`))
	for i := 0; i < n && err == nil; i++ {
		var what string
		what, err = chromedp.Run(b.ctx, chromedp.Evaluate[string](fmt.Sprintf(`(e => (e?.click(), document.querySelector('dialog h2')?.textContent || ''))(%s[%d])`, buttons, i)))
		b.until(`!document.querySelector('dialog [aria-busy]')`)
		for _, fault := range b.faults() {
			found = append(found, fmt.Sprintf("dialog %q: %s", what, fault))
		}
		if err == nil {
			_, err = chromedp.Run(b.ctx, chromedp.Evaluate[any](`document.querySelector('dialog')?.close()`))
		}
	}
	if err != nil {
		b.t.Fatalf("%s: %v", b.at, err)
	}
	return found
}
