package demo

import (
	"math/rand/v2"
	"time"

	"qserver/jobs/jobinfo"
)

// jobClass is one of several kinds of job in a queue.
type jobClass struct {
	name, arguments string
	meanRunTime     time.Duration
	slows, breaks   bool // after the deploy, it runs slowly or always fails
}

const customer = `{"_aj_globalid":"gid://shop/Customer/USER"}`

var defaultClasses = []jobClass{
	{name: "AwardPointsJob", arguments: customer + ",N", meanRunTime: 40 * time.Millisecond, breaks: true},
	{name: "ChargeCardJob", arguments: customer + `,N,"JPY"`, meanRunTime: 300 * time.Millisecond},
	{name: "ExpireCacheJob", arguments: `"products/KB-N"`, meanRunTime: 10 * time.Millisecond},
	{name: "RecommendProductsJob", arguments: customer, meanRunTime: 100 * time.Millisecond, slows: true},
	{name: "SendReceiptJob", arguments: customer + ",ID", meanRunTime: 150 * time.Millisecond},
	{name: "SyncCrmJob", arguments: customer, meanRunTime: 120 * time.Millisecond},
}

// nextBody returns the body template for the queue's next job.
func (q *queue) nextBody() string {
	if q.classes == nil {
		return q.body
	}

	class := q.classes[rand.IntN(len(q.classes))]
	return railsJob(class.name, class.arguments)
}

// behavior returns a job's mean run time, and the probability that it fails permanently.
func (q *queue) behavior(body []byte, deployed bool) (runTime time.Duration, failureRate float64) {
	name := string(jobinfo.AppendClass(nil, body))
	for _, class := range q.classes {
		if class.name != name {
			continue
		}

		switch {
		case deployed && class.slows:
			const slowdown = 15
			return slowdown * class.meanRunTime, 0
		case deployed && class.breaks:
			return class.meanRunTime, 1 // always fails
		default:
			return class.meanRunTime, 0
		}
	}

	return q.meanRunTime, q.failureRate
}
