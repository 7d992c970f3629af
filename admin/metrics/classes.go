package metrics

import (
	"maps"
	"slices"

	"qserver/access"
	"qserver/jobs/attempts"
	"qserver/jobs/joblog"
)

// classFamilies are the metrics of each job class in a queue. The store limits the number of job classes. Histograms
// would multiply the series.
var classFamilies = []family[attempts.Stats]{
	{"qserver_class_failing", "1 while the job class is failing.", gauge, "",
		one(func(c *attempts.Stats) float64 { return boolToFloat(c.FailingSince != 0) })},
	{"qserver_class_attempts_total", "Attempts of the job class, by whether they succeeded or failed.", counter, "outcome", []series[attempts.Stats]{
		{"succeeded", func(c *attempts.Stats) float64 { return float64(c.Succeeded) }},
		{"failed", func(c *attempts.Stats) float64 { return float64(c.Failed) }},
	}},
	{"qserver_class_skipped_total", "Jobs of the job class that their framework dropped without a result. They are not attempts.", counter, "",
		one(func(c *attempts.Stats) float64 { return float64(c.Skipped) })},
	{"qserver_class_wait_seconds_total", "Time that the job class's attempts waited for a worker. Divide it by the attempts to get the mean.", counter, "",
		one(func(c *attempts.Stats) float64 { return c.WaitSeconds })},
	{"qserver_class_run_seconds_total", "Time that the job class's attempts ran. Divide it by the attempts to get the mean.", counter, "",
		one(func(c *attempts.Stats) float64 { return c.RunSeconds })},
}

var jobLogFamilies = []family[joblog.Stats]{
	{"qserver_job_log_entries_total", "Entries written to the job log. Absent without -job-log.", counter, "",
		one(func(s *joblog.Stats) float64 { return float64(s.Entries) })},
	{"qserver_job_log_dropped_total", "Entries that the job log dropped, because it could not keep up or had no disk space.", counter, "",
		one(func(s *joblog.Stats) float64 { return float64(s.Dropped) })},
	{"qserver_job_log_bytes", "Size of the job log's files.", gauge, "", one(func(s *joblog.Stats) float64 { return float64(s.Bytes) })},
}

var failingFamilies = []family[float64]{
	{"qserver_queue_failing_classes", "Failing job classes. Absent for a queue without job classes.", gauge, "", one(func(n *float64) float64 { return *n })},
}

// classTables holds the job class metrics of the requested queues.
type classTables struct {
	named   table[attempts.Stats]
	failing table[float64]
}

// listClasses collects the job class metrics of the wanted queues. It includes queues that were removed while idle, so
// that the alert of a rare job lasts. The names of job classes come from message bodies, so a user who may not see
// those gets only the number of failing ones.
func listClasses(source Source, wanted filter, permissions *access.Permissions) (tables classTables) {
	tables.named.families = classFamilies
	tables.failing.families = failingFamilies

	failing := make(map[string]float64) // the number of failing classes, by queue label
	source.Classes().Each(func(class attempts.Stats) {
		name := labelText(class.Queue)
		if !wanted.match(name) {
			return
		}

		queueLabel := labelPair("queue", name)
		failing[queueLabel] += boolToFloat(class.FailingSince != 0)
		if permissions.May(access.See, class.Queue) {
			classLabel := labelPair("class", labelText(class.Class))
			tables.named.add(queueLabel+","+classLabel, &class)
		}
	})

	for _, queueLabel := range slices.Sorted(maps.Keys(failing)) {
		count := failing[queueLabel]
		tables.failing.add(queueLabel, &count)
	}
	return tables
}
