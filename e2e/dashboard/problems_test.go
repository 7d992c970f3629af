//go:build e2e

package dashboard

import (
	"fmt"
	"io"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

func TestDashboardNamesSpinningJob(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t))
	for _, queue := range []string{"mail", "sms"} {
		s.Talk(t, strings.ReplaceAll("set Q 0 0 3\r\njob\r\n"+strings.Repeat("get Q\r\nget Q/abort\r\n", 9)+"quit\r\n", "Q", queue))
		harness.MustDial(t, s.Addr).WantTaken(queue, "job")
	}
	if _, err := io.WriteString(harness.MustDial(t, s.Addr), "set new/dealy=1 0 0 1 noreply\r\nx\r\n"); err != nil {
		t.Fatal(err)
	}
	harness.Eventually(t, "the refusal", func() bool { return strings.Contains(s.Output(), "rejected a command with noreply") })
	harness.Eventually(t, "the problem", func() bool { return s.API(t, "GET queues/sms", nil)["problem_job"] == 2.0 })

	b := openBrowser(t, s)
	for l, want := range map[look][2]string{
		{"ja", "dark", true}:   {"ジョブ 2 が9回失敗し", "new が noreply で送られた1件"},
		{"en", "light", false}: {"Job 2 has failed 9 times", "new refused 1 message sent with noreply"},
	} {
		b.as(l)
		for _, path := range []string{"queue?name=sms", ""} {
			b.open(path)
			b.reads(want[0])
			b.reads("qserver set sms max_deliveries=5")
			for _, fault := range b.faults() {
				t.Errorf("%s, %v: %s", path, l, fault)
			}
		}
		b.reads(want[1])
		b.until(`+document.querySelector('#rail [aria-current] b').textContent === document.querySelectorAll('[data-live=problems] .lamp').length`)
	}

	b.as(look{"en", "light", false})
	b.open("queues")
	b.setProblems(`[{kind: 'failing', queue: 'a', more: 2}, {kind: 'stuck', queue: 'b'},
		{kind: 'unreadable', queue: 'c'}, {kind: 'unreadable'}]`)
	b.reads("2 stalled, 3 failing, 0 paused")

	b.open("")
	b.setProblems(`[{kind: 'paused', queue: 'a', paused: {}}, {kind: 'paused', queue: 'b', paused: {reason: 'why'}}]`)
	b.reads("b is paused indefinitely: why")
	b.until(`/a is paused indefinitely$/m.test(document.body.innerText)`)

	checkRunbooks(b)
	checkOutageRunbooks(b)
}

// setProblems makes the open page show the problems in a JavaScript array. It hides the page to end its live updates.
func (b *browser) setProblems(problems string) {
	b.t.Helper()
	b.until(`!!import(new URL('shell.js', document.querySelector('script[type=module][src]').src)).then(shell => {
		Object.defineProperty(document, 'hidden', {value: true, configurable: true});
		document.dispatchEvent(new Event('visibilitychange'));
		shell.summary.problems = ` + problems + `;
		document.dispatchEvent(new Event('anew'));
	})`)
}

// checkRunbooks expects links to the manual from each problem and from the server's texts, but not from users' texts.
func checkRunbooks(b *browser) {
	links := func(want ...string) {
		b.t.Helper()
		const found = `[...document.querySelectorAll('main a[href^=docs]')].map(a => a.pathname + a.hash).join()`
		b.until(fmt.Sprintf("%s === %q", found, strings.Join(want, ",")))
	}

	b.open("")
	b.setProblems(`[
		{kind: 'follower', server: 'b:1',
			text: '/srv/docs/a.md: See "Diverged records" in docs/cluster.md (docs/init.md#start-over).'},
		{kind: 'follower', server: 'c:1', disconnected: true},
		{kind: 'disk', free_bytes: 5},
		{kind: 'unreadable'}]`)
	links("/docs/cluster#diverged-records", "/docs/init#start-over", "/docs/alerts#qserverreplicadelayed",
		"/docs/alerts#qserverreplicagone", "/docs/alerts#qserverdiskfull", "/docs/alerts#qserverdamaged")

	b.setProblems(`[
		{kind: 'unreadable', queue: 'docs/init.md', text: 'docs/init.md: stopped', error: 'see docs/init.md'}]`)
	links("/docs/alerts#qserverqueuestopped")

	b.open("queue?name=sms")
	b.alter("/queues/sms", `if (r.name === 'sms') r.problem = 'of_a_newer_leader'`)
	links("/docs/alerts#problems")

	b.open("servers")
	b.alter("/cluster", `r.members = [{id: 'a', address: 'a:1', error: 'down', advice: 'see docs/cluster.md'}]`)
	links("/docs/recovery#cluster-failures", "/docs/cluster", "/docs/alerts#qserverreplicagone")
}

// checkOutageRunbooks expects links beside "Disconnected", and on a page that cannot load.
func checkOutageRunbooks(b *browser) {
	b.open("queues")
	b.until(`!!(window.fetch = async () => Response.json({error: 'no leader', code: 'no_leader'}, {status: 503}))`)
	b.until(`!!(now => Date.now = () => now() + 60e3)(Date.now)`) // makes an update due
	b.until(`document.querySelector('.live.off a')?.hash === '#cluster-failures'`)

	b.until(`document.dispatchEvent(new Event('anew'))`)
	b.until(`document.querySelector('.blank a')?.hash === '#cluster-failures'`)

	b.until(`(window.fetch = () => Promise.reject(Error())) && document.dispatchEvent(new Event('anew'))`)
	b.until(`document.querySelector('.blank a')?.hash === '#qserverdown'`)
}

// checkDiskProblems expects the sentence of a problem to name the server whose disk is at fault.
func checkDiskProblems(b *browser) {
	b.until(`!!import(new URL('shell.js', document.querySelector('script[type=module][src]').src)).then(shell => {
		window.said = [
			{kind: 'slow_disk'},
			{kind: 'slow_disk', server: 'b:1'},
			{kind: 'follower', server: 'c:1', cause: 'snapshot', text: 'reworded'},
			{kind: 'follower', server: 'c:1', cause: 'faulty', text: 'cannot create a snapshot'},
		].map(problem => shell.sentence(problem).flat().map(part => part || '').join(''));
	})`)
	b.until(`window.said?.[0] === 'The disk of this server is slow'`)
	b.until(`said[1] === 'The disk of b:1 is slow'`)
	b.until(`said[2] === 'Check the disk of the leader or master: it cannot create a snapshot for c:1'`)
	b.until(`said[3] === 'c:1 is connected, but has a problem'`)
}
