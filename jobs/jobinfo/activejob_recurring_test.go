package jobinfo

import "testing"

func TestClassOfRecurringTrigger(t *testing.T) {
	for field, want := range map[string]string{`"DigestJob"`: "DigestJob", "null": "Qserver::RecurringJob"} {
		body := `{"job_class":"Qserver::RecurringJob","qserver_class":` + field + `,"job_id":"a:b","arguments":["b"]}`
		if got := string(AppendClass(nil, []byte(body))); got != want {
			t.Errorf("%s has the class %q, want %q", body, got, want)
		}
	}
}

func TestTriggerLabelsItsTask(t *testing.T) {
	const body = `{"job_class":"Qserver::RecurringJob","qserver_class":"DigestJob","job_id":"a:b","arguments":["b"]}`
	const want = `recurring_task: "b"`
	if got, _ := defaultMasker.Summarize([]byte(body)); got.Arguments != want {
		t.Errorf("%s has the arguments %q, want %q", body, got.Arguments, want)
	}
}
