package soak

// A Feature is something that every run must use.
type Feature string

// The features, named by what is counted.
const (
	Priorities    Feature = "jobs with a priority"
	Delays        Feature = "delayed jobs"
	Duplicates    Feature = "duplicate enqueues"
	LargeMessages Feature = "messages of 256 KiB"
	TTLs          Feature = "messages left to expire"
	Leases        Feature = "leases"
	ExpiredLeases Feature = "leases left to expire"
	Failures      Feature = "failed attempts"
	Redrives      Feature = "redriven dead letters"
	Recurring     Feature = "recurring jobs"
	Settings      Feature = "changes of settings and pauses"
	HTTPJobs      Feature = "jobs over HTTP"
	Reads         Feature = "reads of metrics and the API"
	Backups       Feature = "verified backups"
	Reconnects    Feature = "reconnects"
	Disconnects   Feature = "disconnects with a job"

	groupsFeature Feature = "deliveries under a group limit"
	orderedJobs   Feature = "deliveries in ordered groups"
	keyChanges    Feature = "commands on job keys"
	batches       Feature = "finished batches"
	bulkJobs      Feature = "backlog jobs enqueued as NDJSON"
)

// Features lists them for reports.
var Features = append([]Feature{Priorities, Delays, Duplicates, LargeMessages, TTLs, Leases, ExpiredLeases, Failures, Redrives, Recurring,
	Settings, HTTPJobs, Reads, Backups, Reconnects, Disconnects, groupsFeature, orderedJobs, keyChanges, batches,
	bulkJobs}, scriptFeatures()...)

// scriptFeatures returns the feature that each script exercises.
func scriptFeatures() (features []Feature) {
	for _, script := range scripts {
		features = append(features, script.feature)
	}
	return features
}
