//go:build e2e

package dashboard

import (
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"qserver/e2e/support/harness"
)

func railsJob(class string, user int) string {
	return fmt.Sprintf(`{"job_class":%q,"job_id":"job%d","arguments":[{"_aj_globalid":"gid://shop/User/%[2]d"}],"executions":0}`, class, user)
}

func railsMail(user int) string {
	return strings.Replace(railsJob("ActionMailer::MailDeliveryJob", user), `[`, `["UserMailer","welcome","deliver_now",`, 1)
}

func laravelJob(class string, user int) string {
	command := fmt.Sprintf(`O:%d:"%s":1:{s:4:"user";i:%d;}`, len(class), class, user)
	return fmt.Sprintf(`{"uuid":"10155c85-ff97-4603-8ded-%012d","displayName":%q,"job":"Illuminate\\Queue\\CallQueuedHandler@call",`+
		`"data":{"commandName":%[2]q,"command":%q}}`, user, class, command)
}

const (
	slowClass    = "ReportJob"
	failingClass = `App\Jobs\ChargeCard`
	similarClass = `App\Jobs\ChargeCardReminder` // some of its jobs die of the same error
	fillingClass = "SyncJob"
	markupClass  = "<img src=x onerror=alert()>"
)

// set returns a memcached set command.
func set(key, body string) string {
	return fmt.Sprintf("set %s 0 0 %d\r\n%s\r\n", key, len(body), body)
}

// startShop runs six job classes in one queue. A deploy makes one slow and another fail, and a third fills the queue.
func startShop(t *testing.T) *harness.Process {
	s := startFollower(t, "-job-log", "64m")
	const ack = "delete shop\r\n"
	attempt := func(job, end string) string { return set("shop", job) + "get shop\r\n" + end }
	talk := func(commands ...string) { s.Talk(t, strings.Join(commands, "")+"quit\r\n") }
	die := set("shop/fail/bury", "gateway timeout")

	talk(attempt(railsJob(slowClass, 1), ack), attempt(laravelJob(failingClass, 2), ack), attempt(railsJob(markupClass, 3), ack),
		attempt(railsMail(4711), set("shop/fail/ack", "SMTP 421 "+markupClass)), attempt(railsMail(47110), ack), attempt(railsMail(4711), ack))
	usual := s.API(t, "GET classes?class="+slowClass, nil)["classes"].([]any)[0].(map[string]any)["run_mean_ms"].(float64)
	s.API(t, "POST marks", map[string]any{"text": "shop 2.0"})

	talk(set("shop", railsJob(slowClass, 4)))
	worker := s.Connect(t)
	worker.WantTaken("shop", railsJob(slowClass, 4))
	time.Sleep(time.Duration(15 * max(usual, 1) * float64(time.Millisecond))) // the job's work
	worker.Do(ack, "DELETED")
	talk(strings.Repeat(attempt(laravelJob(similarClass, 4711), die), 2))
	for user := 100; user < 120; user++ {
		talk(attempt(laravelJob(failingClass, user), die), strings.Repeat(attempt(railsJob(fillingClass, user+100), ack), 12))
	}
	talk(strings.Repeat(set("shop", railsJob(fillingClass, 5)), 28), strings.Repeat(set("shop", railsJob(slowClass, 6)), 3), set("other", railsJob(slowClass, 4711)))
	worker.WantTaken("shop", railsJob(fillingClass, 5))
	return s
}

// shows waits for an element that contains all the texts.
func (b *browser) shows(selector string, texts ...string) {
	b.t.Helper()
	var condition strings.Builder
	for _, text := range texts {
		fmt.Fprintf(&condition, ` && e.innerText.replace(/\s+/g, ' ').includes(%q)`, text)
	}
	b.until(fmt.Sprintf(`[...document.querySelectorAll(%q)].some(e => true%s)`, selector, condition.String()))
}

// alter makes the open page see other responses for URLs that contain path. change is JavaScript that modifies the JSON in r.
func (b *browser) alter(path, change string) {
	b.t.Helper()
	b.until(fmt.Sprintf(`(real => window.fetch = async (url, options) => {
		const response = await real(url, options);
		if (!url.includes(%q)) return response;
		const r = JSON.parse((await response.text()).trim().split('\n').pop()); // Skips the progress of a count.
		%s;
		return new Response(JSON.stringify(r) + '\n');
	})(fetch) && document.dispatchEvent(new Event('anew'))`, path, change))
}

func TestDashboardJobClasses(t *testing.T) {
	t.Parallel()
	s := startShop(t)
	b := openBrowser(t, s)
	for _, l := range []look{{"ja", "dark", true}, {"en", "light", false}} {
		b.as(l)
		for _, path := range []string{"classes", "class?name=shop&class=" + url.QueryEscape(failingClass), "dead", "queue?name=shop", "search?search=4711", "job-log"} {
			b.open(path)
			b.until(`!document.querySelector('main :is(img, .blank)')`)
			for _, fault := range b.faults() {
				t.Errorf("%s, %v: %s", path, l, fault)
			}
		}
	}
	checkSelectors(b)
	checkIncompleteResults(b)
	checkOnCallQuestions(b)
	checkIgnoringCase(b)
	checkJobLogFilter(b)
	checkTypedTimes(b)
	checkDisplayedTime(b)
	checkJobLogStaysLive(b)
	checkUnknownValues(b)
	checkNodeDifferences(b)
	checkDiskProblems(b)
	checkFilteredActions(b, s)
	checkPreview(b, s)
	checkCountProgress(b)
	checkResult(b, s)
	checkFailedSelectAll(b, s)
	for class, want := range map[string]float64{failingClass: 0, similarClass: 2} {
		if got := s.API(t, "GET queues/shop/count?state=dead&class="+url.QueryEscape(class), nil)["count"]; got != want {
			t.Errorf("%s has %v dead letters, want %v", class, got, want)
		}
	}
}

// checkOnCallQuestions answers each question with at most three clicks from the overview.
func checkOnCallQuestions(b *browser) {
	b.open("") // Which class fails?
	b.reads(failingClass + " keeps failing in shop")

	b.click("Classes") // Which got slow?
	b.shows("tr", slowClass, "× slower")
	b.shows("tr", failingClass, "failing", "→ – 0% → 100%") // no run time without a success
	b.click("Succeeded")
	b.shows("tbody tr:first-child", fillingClass)
	b.click(slowClass)
	b.shows(".strips", "Mean run time", "shop 2.0")

	b.open("") // Which fills the queue?
	b.click("shop")
	b.shows(".backlog tbody tr:first-child", fillingClass+" 27 90%")

	b.open("") // When did the mail go out?
	b.click("Job log")
	b.click("Search finished")
	b.write("User/4711")
	b.shows(".jobs li:nth-child(2):last-child", "UserMailer#welcome", "succeeded", "handled failure", "SMTP 421 "+markupClass)
	b.shows(".jobs li:first-child", slowClass, "enqueued")
	b.reads("Searched from")

	b.open("") // Retry only the failing class.
	b.click(failingClass)
	b.click("Redrive 20…")
	b.shows("dialog", "Redrive 20 of 22 dead letters in shop?", "20 "+failingClass)
	b.click("Redrive 20 messages")
	b.reads("20 of 20 done.")
}

func checkSelectors(b *browser) {
	b.open("workers")
	b.reads(fillingClass)

	b.open("search?search=4711")
	b.shows("tr", "other", slowClass, "Ready")
	b.shows("tr", "shop", similarClass, "Dead")

	b.open("queue?name=shop")
	b.click("Search class")
	b.write(failingClass)
	b.reads("No messages match")
	b.until(`document.querySelector('#s-dead').href.includes('ChargeCard') && !document.querySelector('#s-dead').click()`)
	b.click("Select these 20")
	b.until(`!document.querySelector('main').innerText.includes('Reminder')`)

	b.open("dead?filter=gateway")
	b.shows(".parts", "20 "+failingClass, "2 "+similarClass)
	b.click("Delete 22…")
	b.shows("dialog", "20 "+failingClass, "2 "+similarClass)
	b.click("Cancel")
	b.click("Delete 2…")
	b.shows("dialog", "Delete 2 of 22 dead letters", "2 "+similarClass)
	b.click("Cancel")
}

func checkIncompleteResults(b *browser) {
	b.open("queue?name=shop")
	b.alter("/backlog", "r.classes_partial = true; r.total = 900")
	b.shows(".backlog", "only 30 of 900 messages", "27+")

	b.open("job-log?search=nothing")
	b.shows("main", "No match in the period")
	b.alter("job-log", `r.coverage[0].gaps = ['removed', 'newer_reason'].map(reason => ({...r.coverage[0], reason}))`)
	b.shows("main", "Unknown: the job may have run", "have been removed", "newer_reason")
	b.alter("job-log", `r.coverage[0].gaps = [{...r.coverage[0], reason: 'dropped', entries: 7}];
		r.coverage.push({node: 'b', error: 'timeout'}, {node: 'c', off: true})`)
	b.shows("main", "Unknown: the job may have run", "Searched from", "(7 entries)", "b: Its jobs may be missing: timeout", "c: Not searched")
	b.alter("job-log", "r.coverage = [{off: true}]")
	b.reads("qserver -job-log")
}

// The queue's page calls no queue with dead letters healthy, and charts no failure before its cause.
func TestDashboardQueueAfterDeploy(t *testing.T) {
	t.Parallel()
	s := harness.StartProgram(t, harness.Binary(t))
	s.EnqueueJob(t, "x")
	b := openBrowser(t, s)
	b.as(look{"en", "light", false})
	b.open("queue?name=jobs&range=day")
	b.alter("queues/jobs", `if (r.name) Object.assign(r, {dead: 321, problem: 'dead', consumers_working: 1});
		if (r.series) {
			r.series.failure_rate.fill(0).fill(1, 140);
			r.marks = [{at_ms: r.from_ms + 140.8 * r.step_ms, text: 'shop 2.0'}];
		}`)
	b.reads("shop 2.0")
	if got := b.text(".state"); strings.Contains(got, "Healthy") {
		t.Errorf("with dead letters: %s", got)
	}
	const firstFailure = `/L([\d.]+) 4\.0/.exec(document.querySelectorAll('.plot svg')[1].querySelector('.line').getAttribute('d'))[1] / 10`
	b.until(firstFailure + ` > parseFloat(document.querySelector('.over .mark').style.left)`)
}
