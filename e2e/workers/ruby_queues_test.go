//go:build e2e

package workers

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

func TestRubyQueueSelection(t *testing.T) {
	runRubyScenarios(t, []scenario{
		{name: "wildcards", run: (*trial).wildcardOrder},
		{name: "many queues", run: (*trial).wildcardOverManyQueues},
		{name: "permissions", run: (*trial).wildcardWithPermissions},
		{name: "lost permission", run: (*trial).wildcardLosesPermission},
		{name: "weights", run: (*trial).weightedQueues},
		{name: "a number is a name", run: (*trial).numberAsQueue},
	})
}

// fill enqueues the job n times in each queue, over one connection.
func (c *trial) fill(job string, n int, queues ...string) {
	var commands strings.Builder
	for _, queue := range queues {
		commands.WriteString(strings.Repeat(fmt.Sprintf("set %s 0 0 %d noreply\r\n%s\r\n", queue, len(job), job), n))
	}
	c.server.Talk(c, commands.String()+"quit\r\n")
}

// awaitQueues waits for n jobs to start, and returns their queues in order.
func (c *trial) awaitQueues(n int) []string {
	c.Helper()
	c.await(fmt.Sprint(n, " jobs"), func() bool { return len(c.logged("queue ")) >= n })
	return c.logged("queue ")
}

func (c *trial) wildcardOrder() {
	c.serve()
	c.fill("job", 1, "shop.low", "shop.mail_b", "shop.mail_a", "shop.urgent", "shop.other", "mail_c", "blog.mail_d")
	c.fill("job", 1, "shop.mail_\xff") // JSON cannot report this name, so the job could never be acked
	w := c.startWorker(c.rubyWorker("--url", patientURL(c.server.Addr)+"&prefix=shop.", "urgent,mail*", "low", "later*"))
	w.awaitOutput("no queue matches later* yet")
	c.awaitQueues(4)
	c.fill("job", 1, "shop.later_é")
	if got, want := c.awaitQueues(5), []string{"urgent", "mail_a", "mail_b", "low", "later_é"}; !slices.Equal(got, want) {
		c.Errorf("the jobs came from %q, want %q", got, want)
	}
}

// wildcardOverManyQueues has more queues than one get can name.
func (c *trial) wildcardOverManyQueues() {
	c.serve()
	queues := []string{"*", "with,comma", strings.Repeat("n", 250)}
	for i := range 450 {
		queues = append(queues, fmt.Sprintf("tenant%d.%s", i, strings.Repeat("x", i%80)))
	}
	c.fill("job", 1, queues...)
	c.startWorker(c.rubyWorker("-c", "2", "*"))
	c.awaitQueues(len(queues))
	queues = append(queues, "tenant9.xxxxxxxxx") // an idle queue that sorts last
	c.fill("job", 1, queues[len(queues)-1])
	if got := c.awaitQueues(len(queues)); !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(queues))) {
		c.Errorf("the jobs came from %q", got)
	}
}

func (c *trial) wildcardWithPermissions() {
	users := c.authFile()
	harness.MustRun(c, "passwd", "-rights", "count=* take=mail.*", users, "bob")
	c.serve("-auth-file", users)
	c.put("billing", "not for bob")
	w := c.startWorker(c.rubyWorker("--url", patientURL(withLogin("bob", "s3cret", c.server.Addr)), "*"))
	w.awaitOutput("without the permission take: billing")
	c.put("mail.welcome", "job")
	c.wantAcked("mail.welcome", "job")
}

// wildcardLosesPermission withdraws the queue on which the worker names its connections.
func (c *trial) wildcardLosesPermission() {
	w := c.startAndRunPasswd([]string{"-rights", "count=* take=mail"}, "*")
	w.awaitOutput("without the permission take: jobs")
	c.put("mail", "job")
	c.wantAcked("mail", "job")
}

func (c *trial) weightedQueues() {
	c.serve()
	c.fill("job", 400, "low", "high")
	c.startWorker(c.rubyWorker("-q", "low", "-q", "high,3"))
	high := strings.Count(strings.Join(c.awaitQueues(400)[:400], " "), "high")
	if high < 245 || high > 355 { // more than six standard deviations
		c.Errorf("%d of the first 400 jobs came from the queue with weight 3, want about 300", high)
	}
}

func (c *trial) numberAsQueue() {
	c.serve()
	c.fill("job", 1, "2", "default")
	w := c.startWorker(c.rubyWorker("default,2"))
	w.awaitOutput("For a weight, write -q default,2")
	if got := c.awaitQueues(2); !slices.Equal(got, []string{"default", "2"}) {
		c.Errorf("the jobs came from %q", got)
	}
}
