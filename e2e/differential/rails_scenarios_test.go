//go:build e2e

package differential

import (
	"slices"
	"testing"
)

func TestRails(t *testing.T) { compare(t, "rails.md", railsScenarios) }

const railsNothingLeft = "left: 0 delayed, 0 dead"

var railsScenarios = []scenario{{
	name: "retry_on, discard_on and rescue_from",
	play: railsJobs(`FailingJob.perform_later(Transient, 2)
		[IOError, RangeError, Obsolete, KeyError].each { |error| FailingJob.perform_later(error) }`),
	want: []string{"Transient 1 in default", "IOError 1 in default", "IOError 2 in high", "gave up on IOError",
		"after_discard IOError", "RangeError 1 in default", "Obsolete 1 in default", "discarded Obsolete",
		"after_discard Obsolete", "KeyError 1 in default", "rescued KeyError", "backlog x20", "Transient 2 in default",
		"Transient 3 in default", "left: 1 delayed, 0 dead"},
}, {
	name: "attempts exhausted",
	play: railsJobs(`FailingJob.perform_later(Transient)`),
	want: []string{"Transient 1 in default", "backlog x20", "Transient 2 in default", "Transient 3 in default",
		"after_discard Transient", "left: 1 delayed, 0 dead"},
	qserver: []string{"Transient 1 in default", "backlog x20", "Transient 2 in default", "Transient 3 in default",
		"after_discard Transient", "left: 0 delayed, 1 dead"},
	improvement: "the job is a dead letter, where Sidekiq retries it beyond its attempts",
}, {
	name: "unhandled exceptions",
	play: railsJobs(`FailingJob.perform_later(ArgumentError); RemovedJob.perform_later
		['exit', 'raise NoMemoryError', 'def self.deep = deep; deep'].each { |code| CodeJob.perform_later(code) }`),
	want: []string{"ArgumentError 1 in default", "after_discard ArgumentError", "backlog x20", "left: 5 delayed, 0 dead"},
}, {
	name: "a retry waits behind the backlog",
	play: func(r *run) {
		railsDrain(r, "0.001", `CodeJob.perform_later('event "job"; raise Transient if ($runs = $runs.to_i + 1) == 1'); DueJob.perform_later; backlog`)
	},
	want: []string{"job", "backlog x20", "job", railsNothingLeft},
}, {
	name: "sidekiq_options",
	play: railsJobs(`OnceJob.perform_later`),
	want: []string{"once", "backlog x20", "left: 0 delayed, 1 dead"},
}, {
	name: "deleted records",
	play: railsJobs(`order = Order.create!; FailingJob.perform_later(order); CodeJob.perform_later('event "ran"', order); order.destroy`),
	want: []string{"discarded ActiveJob::DeserializationError", "after_discard ActiveJob::DeserializationError", "backlog x20",
		"left: 1 delayed, 0 dead"},
}, {
	name: "callbacks and perform_all_later",
	play: railsJobs(`["job", "no enqueue", "no perform"].each { |name| event "enqueued: #{!!CallbackJob.perform_later(name)}" }
		jobs = [CallbackJob.new("bulk"), CallbackJob.new("later").set(wait: 1.hour)]
		ActiveJob.perform_all_later(jobs)`),
	want: []string{"before_enqueue job", "around_enqueue", "after_enqueue with an ID", "enqueued: true",
		"before_enqueue no enqueue", "enqueued: false", "before_enqueue no perform", "around_enqueue",
		"after_enqueue with an ID", "enqueued: true", "before_perform job", "around_perform", "perform job",
		"after_perform with an ID", "before_perform no perform", "before_perform bulk", "around_perform", "perform bulk",
		"after_perform with an ID", "backlog x20", "left: 1 delayed, 0 dead"},
}, {
	name: "arguments, context and transactions",
	play: railsJobs(`values = [Order.create!, :a, 2**70, 0.1, BigDecimal("1.5"), 1..2, 3.days, Date.new(2020), Time.utc(2020), { a: ["紙\0\r\n"] }]
		$values = values; CodeJob.perform_later('Current.user = "ann"; event "equal: #{args == $values}"', *values)
		I18n.with_locale(:ja) { Time.use_zone("Tokyo") { CodeJob.perform_later('event [I18n.locale, Time.zone.name, Current.user].inspect') } }
		Order.transaction { CodeJob.perform_later('event "rolled back"'); raise ActiveRecord::Rollback }
		Order.transaction { CodeJob.perform_later('event "committed"') }
		Rails.error.subscribe(Tracker.new); CodeJob.perform_later('raise Transient')`),
	want: []string{"equal: true", "[:ja, \"Tokyo\", nil]", "committed", "reported Transient", "backlog x20",
		"left: 1 delayed, 0 dead"},
}, {
	name: "return values",
	play: railsJobs(`['ActiveSupport::OrderedOptions.new', '[1, 2].each.each_slice(1) {}', '[[1].each]', 'false', 'BasicObject.new', 'KeyError.new']
		.each { |value| CodeJob.perform_later("event 'job'; #{value}") }`),
	want: []string{"job x6", "backlog x20", railsNothingLeft},
}, {
	name:        "returned work",
	play:        railsJobs(`['[1].lazy.map {}', 'Concurrent::Future.execute { raise Transient }'].each { |value| CodeJob.perform_later("event 'job'; #{value}") }`),
	want:        []string{"job x2", "backlog x20", railsNothingLeft},
	qserver:     []string{"job x2", "backlog x20", "left: 1 delayed, 1 dead"},
	improvement: "work that failed or never ran is not acked",
}, {
	name: "queues and priorities",
	play: railsJobs(`{ "default" => {}, "late" => { priority: 2000 }, "urgent" => { priority: 1 }, "high" => { queue: :high } }
		.each { |name, options| CodeJob.set(**options).perform_later("event '#{name}'") }`),
	want:        []string{"high", "default", "late", "urgent", "backlog x20", railsNothingLeft},
	qserver:     []string{"high", "urgent", "default", "backlog x20", "late", railsNothingLeft},
	improvement: "Sidekiq ignores priorities",
}, {
	name:        "wait",
	play:        railsJobs(`DueJob.perform_later; freeze_time { CodeJob.set(wait: 2).perform_later('event "due: #{Time.now >= scheduled_at}"') }`),
	want:        []string{"backlog x20", "due: true", railsNothingLeft},
	qserver:     []string{"due: true", "backlog x20", railsNothingLeft},
	improvement: "a job that is due does not wait for newer ones",
}, {
	name:    "queue names",
	play:    railsJobs(`begin; BacklogJob.set(queue: "mail/urgent").perform_later; event "stored"; rescue StandardError; event "raised"; end`),
	want:    []string{"stored", "backlog x20", railsNothingLeft},
	qserver: []string{"raised", "backlog x20", railsNothingLeft},
	limit:   "A queue name cannot contain `/`",
}, {
	name: "child processes",
	play: railsJobs(`['system("exit 3"); event "status #{$?.exitstatus}"',
		'pid = spawn("sleep", "600"); Process.kill("TERM", pid); event "signal #{Process.wait2(pid).last.termsig}"',
		'2.times { fork { CodeJob.perform_later("event :forked"); exit!(true) } }; event "children #{Process.waitall.size}"']
		.each { |code| CodeJob.perform_later(code) }`),
	want: []string{"status 3", "signal 15", "children 2", "backlog x20", "forked x2", railsNothingLeft},
}, {
	name: "SIGTERM",
	play: railsStop,
	want: []string{"start", "end", "exit status 0", "backlog x20", railsNothingLeft},
}, {
	name:        "SIGKILL",
	play:        railsKill,
	want:        []string{"start", "killed", "backlog x20", railsNothingLeft},
	qserver:     []string{"start", "killed", "start", "end", "backlog x20", railsNothingLeft},
	improvement: "Sidekiq loses the job",
}, {
	name:      "cache outage",
	play:      railsCacheOutage,
	normalize: func(events []string) []string { return slices.Sorted(slices.Values(events)) },
	want: []string{"all failed", "backlog CacheJob x10", "backlog CacheOneRetryJob x10", "backlog CacheRetryOnJob x10",
		"connected", railsNothingLeft},
}, {
	name: "server restart",
	play: railsServerRestart,
	want: []string{"start", "end", "backlog x20", "exit status 0"},
}, {
	name:        "enqueue during an outage",
	play:        railsEnqueueInOutage(true),
	want:        []string{"enqueue", "raised", "backlog x20", railsNothingLeft},
	qserver:     []string{"enqueue", "stored", "job", "backlog x20", railsNothingLeft},
	improvement: "the job is stored once the server is back",
}, {
	name: "enqueue during an outage, without retries",
	play: railsEnqueueInOutage(false),
	want: []string{"enqueue", "raised", "backlog x20", railsNothingLeft},
}}
