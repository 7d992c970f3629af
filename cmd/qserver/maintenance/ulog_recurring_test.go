package maintenance

import (
	"testing"

	"qserver/storage/cron"
	"qserver/storage/queue"
)

func TestUlogShowsScheduleAsWritten(t *testing.T) {
	const line = "0 0 1-7 * */7"
	spec, err := cron.Parse(line)
	if err != nil {
		t.Fatal(err)
	}
	op := queue.Op{Kind: queue.KindRecurringJob, Value: queue.AppendRecurringJob(nil, &queue.RecurringJob{Line: spec.Stored()})}
	if got := describeRecurringJob(&op); got != line {
		t.Errorf("got %q, want %q", got, line)
	}
}
