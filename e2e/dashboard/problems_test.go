//go:build e2e

package dashboard

import (
	"strings"
	"testing"

	"qserver/internal/testsupport/harness"
)

func TestDashboardNamesSpinningJob(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t))
	for _, queue := range []string{"mail", "sms"} {
		s.Talk(t, strings.ReplaceAll("set Q 0 0 3\r\njob\r\n"+strings.Repeat("get Q\r\nget Q/abort\r\n", 9)+"quit\r\n", "Q", queue))
		harness.MustDial(t, s.Addr).WantTaken(queue, "job")
	}
	s.Talk(t, "set new/dealy=1 0 0 1 noreply\r\nx\r\nquit\r\n")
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
}

// checkDiskProblems expects the sentence of a problem to name the server whose disk is at fault.
func checkDiskProblems(b *browser) {
	b.until(`!!import(new URL('shell.js', document.querySelector('script[type=module][src]').src)).then(shell => {
		window.said = [
			{kind: 'slow_disk'},
			{kind: 'slow_disk', server: 'b:1'},
			{kind: 'follower', server: 'c:1', cause: 'snapshot', text: 'reworded'},
			{kind: 'follower', server: 'c:1', cause: 'faulty', text: 'cannot create a snapshot'},
			{kind: 'follower', server: 'c:1', text: 'c:1: disk full'},
		].map(problem => shell.sentence(problem).flat().map(part => part || '').join(''));
	})`)
	b.until(`window.said?.[0] === 'The disk of this server is slow'`)
	b.until(`said[1] === 'The disk of b:1 is slow'`)
	b.until(`said[2] === 'Check the disk of the leader or master: it cannot create a snapshot for c:1'`)
	b.until(`said[3] === 'c:1 is connected, but has a problem'`)
	b.until(`said[4] === said[3]`) // from an older leader
}
