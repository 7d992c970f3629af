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
