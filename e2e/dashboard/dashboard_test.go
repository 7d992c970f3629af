//go:build e2e

package dashboard

import (
	"fmt"
	"net/url"
	"path/filepath"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"qserver/e2e/support/harness"
	"qserver/e2e/support/testmode"
)

// bury enqueues a message and lets a worker give it up with this error.
func bury(t *testing.T, s *harness.Process, queue, body, reason string) {
	t.Helper()
	commands := fmt.Sprintf("set %s 0 0 %d\r\n%s\r\nget %s\r\nset %s/fail/bury 0 0 %d\r\n%s\r\nquit\r\n", queue, len(body), body, queue, queue, len(reason), reason)
	if got := s.Talk(t, commands); !strings.HasSuffix(got, "END\r\nSTORED\r\n") {
		t.Fatalf("bury: got %q", got)
	}
}

// hostile are names and texts that want to be more than a text.
var (
	hostileNames = []string{
		"<svg><script>alert(1)", `'"$(reboot);`, "..", ".", "\u202egnp.exe", "\xff\xfe\x80", "a/b?c#d&name=x%2F", strings.Repeat("long.", 49), "{queue}s",
	}
	hostileBodies = []string{
		`<img src=x onerror=alert(1)><script>alert(1)</script>`, "\x00\x01\x1b[31m\x7f\u009b\u061c\r\n\u202e\u2066right to left", `{"__proto__":{"x":1},"id":9007199254740993,"a":[` + strings.Repeat("[", 50) + strings.Repeat("]", 50) + `]}`,
		strings.Repeat("<b>megabyte ", 1<<20/12), "", "O:8:\"stdClass\":1:{s:1:\"a\";i:9007199254740993;}", "\x82\xa2id\xcf\x00\x20\x00\x00\x00\x00\x00\x01\xa1a\xc3",
	}
)

// TestDashboardPages looks at each page in both languages, light and dark, on a desktop and a phone, with messages that try to break out.
func TestDashboardPages(t *testing.T) {
	t.Parallel()
	t.Run("each language and screen", func(t *testing.T) {
		checkPages(t, look{"en", "light", false}, look{"ja", "dark", true})
	})
	t.Run("each language on the other screen", func(t *testing.T) {
		testmode.NeedFull(t)
		checkPages(t, look{"ja", "light", false}, look{"en", "dark", true})
	})
}

// checkPages shows every page of an empty server, and then of one with hostile names and bodies.
func checkPages(t *testing.T, looks ...look) {
	s := harness.StartProgram(t, harness.Binary(t))
	b := openBrowser(t, s)
	for _, l := range looks {
		b.as(l)
		for _, path := range []string{"", "queues", "classes", "job-log", "retries", "failures", "dead", "recurring", "workers", "servers", "log"} {
			b.open(path)
			for _, fault := range b.faults() {
				t.Errorf("empty server, %s, %v: %s", path, l, fault)
			}
		}
	}

	paths := []string{"", "?range=week", "queues", "queues?group=1&sort=name", "queues?filter=nothing", "dead", "recurring", "workers", "servers", "log"}
	for i, name := range hostileNames {
		name = url.QueryEscape(name)
		if i < 3 {
			for _, body := range hostileBodies {
				s.API(t, "POST queue/messages?name="+name, map[string]any{"body": body})
			}
		} else {
			s.API(t, "POST queue/messages?name="+name, map[string]any{"body": "x", "delay": "1h"})
		}
		paths = append(paths, "queue?name="+name+"&show="+[]string{"ready", "delayed"}[min(1, i/3)])
	}
	for id := range hostileBodies {
		paths = append(paths, fmt.Sprintf("message?name=%s&id=%d", url.QueryEscape(hostileNames[0]), id+1))
	}
	for _, body := range hostileBodies[:2] {
		bury(t, s, "mail", "x", strings.NewReplacer("\r", "", "\n", "").Replace(body))
	}
	s.API(t, "POST queue/pause?name="+url.QueryEscape(hostileNames[1]), map[string]any{"reason": hostileBodies[0], "by": hostileNames[0]})
	s.API(t, "PUT cron/"+url.PathEscape(hostileNames[0]), map[string]any{"queue": hostileNames[0], "line": "@daily", "body": ""})
	s.API(t, "POST marks", map[string]any{"text": "<b>deploy</b>"})
	paths = append(paths, "queue?name=mail&show=dead", "dead?name=mail&error="+url.QueryEscape(hostileBodies[0]))

	for _, l := range looks {
		b.as(l)
		for _, path := range paths {
			b.open(path)
			for _, fault := range append(b.faults(), b.faultsOfDialogs()...) {
				t.Errorf("%s, %v: %s", path, l, fault)
			}
		}
	}
}

// TestDashboardActions does with the mouse and the keyboard what people do, and looks at what has become of the messages.
func TestDashboardActions(t *testing.T) {
	t.Parallel()
	s := startFollower(t)
	b := openBrowser(t, s)
	b.as(look{"en", "light", false})
	count := func(queue, state string, want int) {
		t.Helper()
		var got any
		if got = s.API(t, "GET queues/"+queue, nil)[state]; got != float64(want) {
			t.Errorf("%s: %v messages are %s, want %d", queue, got, state, want)
		}
	}

	// The group of an error is redriven, not the other dead letters of the queue.
	for i := range 3 {
		bury(t, s, "mail", "hello", fmt.Sprintf("SMTP 421 for job %d", i))
	}
	bury(t, s, "mail", "hello", "no such user")
	b.open("dead")
	b.click("Redrive 3…")
	b.reads("Redrive 3 of 4 dead letters in mail?")
	b.click("Redrive 3 messages")
	b.reads("3 of 3 done. Recorded in the audit log.")
	b.click("Done")
	b.until(`!document.body.innerText.includes('SMTP')`)
	count("mail", "dead", 1)
	count("mail", "ready", 3)

	// One more has come since the question: it stays.
	b.click("Delete 1…")
	bury(t, s, "mail", "hello", "no such user")
	b.click("Delete 1 message")
	b.reads("1 of 1 done.")
	b.click("Done")
	count("mail", "dead", 1)

	// A scheduled job is run, not redriven.
	s.Talk(t, "set later/delay=3600 0 0 1\r\nx\r\nquit\r\n")
	b.open("queue?name=later&show=delayed")
	b.click(fmt.Sprint("Select ", s.First(t, "later", "delayed")))
	b.reads("Run 1…")
	b.open(fmt.Sprint("message?name=later&id=", s.First(t, "later", "delayed")))
	b.click("Run now…")
	b.shows("dialog", "Run the only delayed message in later?", "keep their attempt counts")
	b.click("Run 1 message")
	b.reads("1 of 1 done.")
	count("later", "ready", 1)

	// Some messages are chosen, all others stay.
	b.open("queue?name=mail")
	b.click("Select these 3")
	b.reads("3 selected")
	b.click(fmt.Sprint("Select ", s.First(t, "mail", "ready")))
	b.reads("2 selected")
	b.click("Move 2…")
	b.write("mail.old")
	b.click("Move 2 messages")
	b.reads("2 of 2 done.")
	b.click("Done")
	count("mail.old", "ready", 2)
	count("mail", "ready", 1)

	b.open("queue?name=mail.old") // mail is failing, which its page would show instead
	b.click("Pause…")
	b.write("deploy")
	b.click("Pause")
	b.click("Done")
	b.until(`/Paused indefinitely by .*: deploy/.test(document.body.innerText)`)
	b.click("Resume…")
	b.click("Resume")
	b.click("Done")
	b.until(`/2 messages waiting, (the oldest|none processed) for/.test(document.body.innerText)`) // stalled, if the test is slow

	b.open("queue?name=mail")
	b.click("Enqueue…")
	b.write("<b>new</b>")
	b.click("Enqueue")
	b.click("Done")
	b.reads("<b>new</b>")

	b.click("Change…") // backoff is the first one
	b.write("fixed:10")
	b.click("Change")
	b.refused = []string{"400"}
	b.until(`document.querySelector('dialog .wrong') && document.querySelector('#value').value === 'fixed:10'`) // nobody types it again
	b.write("fixed:10s")
	b.click("Change")
	b.click("Done")
	b.reads("fixed:10s")

	b.click("Purge…")
	n := s.API(t, "GET queues/mail", nil)["items"].(float64)
	b.write(fmt.Sprint(n))
	b.click("Purge")
	b.reads("done. Recorded in the audit log.")
	b.click("Done")
	count("mail", "items", 0)

	// A dead letter is mended and enqueued again.
	bury(t, s, "bills", `{"id":9007199254740993}`, "no price")
	old := s.First(t, "bills", "dead")
	b.open(fmt.Sprint("message?name=bills&id=", old))
	b.reads("9007199254740993")
	b.click("Edit")
	b.write(`{"id":9007199254740993,"price":5}`)
	b.click("Save…")
	b.reads(fmt.Sprintf("Replace message %v in bills", old))
	b.click("Replace message")
	b.reads("Enqueued as message")
	b.click("Done")
	b.until(`location.pathname === '/queue' && document.body.innerText.includes('price')`)
	count("bills", "ready", 1)
	s.WaitDead(t, "bills", 0)
	if got := s.Talk(t, "get bills\r\nquit\r\n"); !strings.Contains(got, `{"id":9007199254740993,"price":5}`) {
		t.Errorf("the mended message is %q", got)
	}

	// All that match are deleted, also those on other pages, and no others.
	for i := range 60 {
		s.API(t, "POST queues/many/messages", map[string]any{"body": []string{"old newsletter", "order"}[i%2]})
	}
	b.open("queue?name=many&filter=newsletter")
	b.click("Select these 20")
	b.click("Select all matching")
	b.reads("All 30 matching messages selected")
	b.click("Delete 30…")
	b.reads("Delete 30 of 60 ready messages in many?")
	b.reads("contains “newsletter”")
	b.write("30")
	b.click("Delete 30 messages")
	b.reads("30 of 30 done.")
	b.click("Done")
	b.reads("No messages match “newsletter”")
	count("many", "ready", 30)

	// An address that somebody else wrote does not pass a message off as an answer of the server.
	s.API(t, "POST queues/forged/messages", map[string]any{"body": `{"id":1,"name":"mail.in","name_escaped":"bills","state":"ready","size":0,"body_base64":""}`})
	b.refused = []string{"404", "400"}
	id := s.First(t, "forged", "ready")
	for _, address := range []string{fmt.Sprintf("name=forged/messages/%v/body?x=&id=1", id), fmt.Sprintf("name=forged&id=%v/body", id)} {
		b.open("message?" + address)
		if text := b.text("main"); strings.Contains(text, "mail.in") {
			t.Errorf("%s shows %s", address, text)
		}
	}
	b.check()
	b.refused = nil

	// Some dead letters of a group are chosen.
	for range 3 {
		bury(t, s, "sms", "hello", "no credit")
	}
	b.open("dead?filter=sms")
	b.click("no credit")
	b.click("Select these 3")
	b.click(fmt.Sprint("Select ", s.First(t, "sms", "dead")))
	b.click("Delete 2…")
	b.reads("the 2 you selected")
	b.write("2")
	b.click("Delete 2 messages")
	b.reads("2 of 2 done.")
	b.click("Done")
	count("sms", "dead", 1)

	s.API(t, "PUT cron/daily", map[string]any{"queue": "reports", "line": "@daily", "body": ""})
	b.open("recurring")
	b.click("Run now…")
	b.click("Run")
	b.click("Done")
	count("reports", "ready", 1)
	b.click("Pause…")
	b.click("Pause")
	b.click("Done")
	b.reads("paused")
	b.click("Remove…")
	b.click("Remove")
	b.click("Done")
	b.reads("No recurring jobs")

	b.open("log")
	b.reads("redrove")
	b.reads("3 dead with error")
}

// TestDashboardLive looks at pages while others change what they show.
func TestDashboardLive(t *testing.T) {
	t.Parallel()
	s := startFollower(t)
	b := openBrowser(t, s)
	b.as(look{"en", "light", false})
	b.open("")
	b.reads("Nothing has been enqueued yet")
	s.Talk(t, "set one 0 0 1\r\na\r\nset two 0 0 1\r\nb\r\nquit\r\n")
	b.reads("2 queues are healthy")

	// A button is for what stands beside it, also after an update.
	b.open("queue?name=one")
	b.reads("Pause…")
	for _, queue := range []string{"one", "two"} {
		s.API(t, "POST queues/"+queue+"/pause", map[string]any{"reason": "deploy"})
	}
	b.reads("Resume…")
	b.open("")
	b.reads("one is paused")
	s.API(t, "POST queues/one/resume", nil)
	b.until(`!document.body.innerText.includes('one is paused')`)
	b.click("Resume…")
	b.reads("Resume two?")
	b.click("Resume")
	b.reads("Done. Recorded in the audit log.")
	b.do(chromedp.KeyEvent(kb.Escape)) // does what the button does
	b.until(`!document.querySelector('dialog') && !document.querySelector('main').innerText.includes('paused')`)

	// An update keeps the focus on a link that it replaces.
	b.until(`(window.home = document.querySelector('#rail a:not(.skip)')).focus() || true`)
	b.until(`!home.isConnected && document.activeElement === document.querySelector('#rail a:not(.skip)')`)

	// Boxes work in rows that an update has brought, too.
	for range 3 {
		s.API(t, "POST queues/three/messages", map[string]any{"body": "x"})
	}
	b.open("queue?name=three")
	clock := b.text(".clock")
	b.until(`document.querySelector('.clock').textContent !== '` + clock + `'`)
	s.API(t, "POST queues/three/messages", map[string]any{"body": "y"})
	b.reads("Ready 4")
	b.click("Select these 3")
	b.reads("3 selected")
	b.click(fmt.Sprint("Select ", s.First(t, "three", "ready")))
	b.reads("2 selected")
	b.click("Clear")

	// A search looks at all messages, from whatever page it begins.
	for i := range 25 {
		s.API(t, "POST queues/many/messages", map[string]any{"body": fmt.Sprint("message ", i)})
	}
	b.open("queue?name=many")
	b.click("Next page")
	b.until(`location.search.includes('after=') && document.querySelectorAll('tbody a.row').length === 5`)
	b.click("Search class")
	b.write("message 3")
	b.until(`document.querySelectorAll('tbody a.row').length === 1 && document.body.innerText.includes('message 3')`)

	// A purge spares what has arrived since its dialog opened.
	b.open("queue?name=many")
	b.click("Purge…")
	b.write("25")
	s.API(t, "POST queues/many/messages", map[string]any{"body": "new"})
	b.click("Purge")
	b.reads("25 of 25 done.")
	if n := s.API(t, "GET queues/many", nil)["items"]; n != 1.0 {
		t.Errorf("%v messages are left, want 1", n)
	}
}

// TestDashboardKeys goes through the pages without a mouse.
func TestDashboardKeys(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t))
	b := openBrowser(t, s)
	b.as(look{"en", "light", false})
	s.Talk(t, "set mail 0 0 1\r\na\r\nset thumbs 0 0 1\r\nb\r\nset thumbs 0 0 1\r\nc\r\nquit\r\n")
	b.open("")
	keys := func(text string) {
		t.Helper()
		for _, key := range text {
			b.do(chromedp.KeyEvent(string(key)))
		}
	}
	b.until(`(t => Date.now = () => t)(Date.now())`) // the second key has a time limit; the next page has a running clock again
	keys("gq")
	b.until(`location.pathname === '/queues' && document.querySelector('a.row')`)
	keys("jj")
	b.until(`document.activeElement.textContent === 'mail'`)
	keys("k\r")
	b.until(`location.search === '?name=thumbs' && document.querySelector('a.row')`)
	keys("jx")
	b.reads("1 selected")
	keys("/")
	b.write("c")
	b.until(`document.querySelectorAll('tbody a.row').length === 1`)
	keys("gq") // is a search, not a way to another page
	b.reads("No messages match “cgq”")

	// The tab key reaches everything in the order in which it is read, and shows where it is.
	for _, path := range []string{"", "queues", "queue?name=mail", "servers"} {
		b.open(path)
		const focused = `(() => {
			const all = [...document.querySelectorAll('a[href], button, input, select, textarea, summary, [tabindex="0"]')].filter(e => e.checkVisibility() && !e.disabled);
			const e = document.activeElement, style = getComputedStyle(e);
			return [all.indexOf(e), all.length, style.outlineStyle !== 'none' && parseFloat(style.outlineWidth) >= 2 ? 1 : 0];
		})()`
		for want, all := 0, 1; want < all; want++ {
			b.do(chromedp.KeyEvent(kb.Tab))
			at, err := chromedp.Run(b.ctx, chromedp.Evaluate[[]int](focused))
			if err != nil {
				t.Fatal(err)
			}
			if all = at[1]; at[0] != want || at[2] == 0 {
				t.Fatalf("%s: tab key %d leads to element %d of %d, which shows it: %v; it has the text %q", path, want+1, at[0]+1, all, at[2] == 1, b.text(":focus"))
			}
		}
	}
}

// TestDashboardLogin logs in and out under a load balancer's name, and offers nobody what they may not do.
func TestDashboardLogin(t *testing.T) {
	t.Parallel()
	prod := harness.NewProduction(t, "-load-balancer", browserHost)
	chromium := newChromium(t, trusting(t, prod.CA))
	prod.Start()
	prod.AddUser("haru", "see=mail.*")
	s := prod.Follower()
	for _, queue := range []string{"mail.new", "secret"} {
		s.API(t, "POST queues/"+queue+"/messages", map[string]any{"body": "hello"})
	}

	checkUnknownCAIsRefused(t, s)

	b := newTab(t, chromium, &harness.Process{HTTP: browserHost + ":" + s.HTTPPort(), Production: prod})
	b.as(look{"en", "light", false})
	b.at = "login"
	b.refused = []string{"401"}
	b.do(chromedp.Navigate(b.base + "queues?filter=x"))
	b.login(harness.Operator, "wrong")
	b.reads("Incorrect user name or password.")
	b.login(harness.Operator, prod.Password(harness.Operator))
	b.until(`location.pathname === '/queues' && location.search === '?filter=x'`)
	b.reads(harness.Operator)
	b.click("Sign out")

	// app may change queues, but not read the audit log.
	b.login("app", prod.Password("app"))
	b.reads("Sign out")
	b.open("queue?name=mail.new")
	b.reads("Pause")
	if text := b.text("#rail"); strings.Contains(text, "Audit log") || strings.Contains(text, "read-only") {
		t.Errorf("the navigation of app is %q, want neither the audit log nor read-only", text)
	}
	b.click("Sign out")

	b.login("haru", prod.Password("haru"))
	b.reads("haru, read-only")

	// haru may look at some queues, and change nothing.
	b.open("queues")
	b.reads("mail.new")
	for _, path := range []string{"queues", "queue?name=mail.new", "message?name=mail.new&id=1", "dead", "recurring", "workers"} {
		b.open(path)
		if text := b.text("main"); strings.Contains(text, "…") || strings.Contains(text, "secret") {
			t.Errorf("%s offers haru something: %s", path, text)
		}
	}
	b.refused = []string{"403", "404"}
	b.open("log")
	b.reads("Permission denied")
	b.reads("the “manage” permission")
	b.open("queue?name=secret")
	b.reads("Permission denied")
	b.open("queue?name=mail.none")
	b.reads("Not found")

	// The language that is chosen on the login page survives a wrong password and the login.
	b.refused = append(b.refused, "401")
	b.click("Sign out")
	b.click("日本語")
	b.until(`document.documentElement.lang === 'ja'`)
	b.login("haru", "wrong")
	b.until(`location.search.includes('wrong') && document.documentElement.lang === 'ja'`)
	b.login("haru", prod.Password("haru"))
	b.reads("haru, 閲覧のみ")
}

// TestDashboardPromote makes a slave the master.
func TestDashboardPromote(t *testing.T) {
	t.Parallel()
	program, users := harness.Binary(t), filepath.Join(t.TempDir(), "users")
	harness.WriteAccounts(t, users, "ann", "secret of ann")
	master := harness.StartProgram(t, program, "-sid", "1")
	master.Talk(t, "set mail 0 0 5\r\nhello\r\nquit\r\n")
	slave := harness.StartProgram(t, program, "-sid", "2", "-auth-file", users, "-mhost", "127.0.0.1", "-mport", master.HTTPPort())
	b := openBrowser(t, slave)
	b.as(look{"en", "light", false})
	b.refused = []string{"401"}
	b.do(chromedp.Navigate(b.base + "servers"))
	b.login("ann", "secret of ann")
	b.reads("Replicating from 127.0.0.1:" + master.HTTPPort())
	b.reads("slave of 127.0.0.1:" + master.HTTPPort())
	b.open("queue?name=mail")
	if text := b.text("main"); strings.Contains(text, "…") {
		t.Errorf("a slave offers changes: %s", text)
	}
	b.open("servers")
	master.Stop()
	b.click("Promote to master…")
	b.reads("This server starts accepting writes immediately.")
	b.click("Promote to master")
	b.reads("Done. Recorded in the audit log.")
	b.click("Done")
	b.reads("Standalone server, no replication")
}

// TestDashboardWithoutScripts reads the tables in a browser that runs no JavaScript.
func TestDashboardWithoutScripts(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t))
	for _, name := range hostileNames {
		s.API(t, "POST queue/messages?name="+url.QueryEscape(name), map[string]any{"body": hostileBodies[0]})
	}
	bury(t, s, "mail", "hello", "<b>no</b> such user\x1b\u009b\u061c")
	s.API(t, "PUT cron/daily", map[string]any{"queue": "mail", "line": "@daily", "body": ""})
	b := openBrowser(t, s)
	b.as(look{"en", "light", false})
	if _, err := chromedp.Call(b.ctx, emulation.SetScriptExecutionDisabled, emulation.SetScriptExecutionDisabledParams{Value: true}); err != nil {
		t.Fatal(err)
	}
	for path, want := range map[string]string{
		"":                           hostileNames[0],
		"queues?sort=name":           hostileNames[1],
		"queue?name=%2E%2E":          hostileBodies[0],
		"queue?name=mail&show=dead":  "<b>no</b> such user",
		"dead":                       "> such user", // </b> is a path for the groups of errors
		"recurring":                  "daily",
		"workers":                    "Connected",
		"log":                        "cron set",
		"queues?filter=" + "mail":    "mail",
		"queues?lang=ja&filter=mail": "キュー",
	} {
		b.at = path
		b.do(chromedp.Navigate(b.base + path))
		b.until(`new URLSearchParams(location.search).has('plain') && document.querySelector('table')`)
		b.reads(want)
		for _, fault := range b.faults() {
			t.Errorf("%s: %s", path, fault)
		}
	}
	b.at = "queues"
	b.do(chromedp.Navigate(b.base + "queues"))
	b.reads("{queue}")
	b.do(chromedp.Click(chromedp.Search(`//a[starts-with(., "{queue}")]`))) // b.click needs event listeners, which do not run here
	b.until(`location.pathname === '/queue'`)
	b.reads(hostileBodies[0])
}
