package jobinfo

import "testing"

func TestMailOfAnyDeliveryJobHasItsOwnClass(t *testing.T) {
	for arguments, want := range map[string]string{
		`"Mailer","issue_add","deliver_now",{"args":[1]}`: "Mailer#issue_add",
		`"Mailer","issue_add","deliver_now!"`:             "Mailer#issue_add",
		`"Mailer","grüße","deliver_now"`:                  "Mailer#grüße",
		`"Mailer","issue_add","deliver_nowhere"`:          "OwnJob",
		`"Mailer","issue_add"`:                            "OwnJob",
		`1,2,"deliver_now"`:                               "OwnJob",
	} {
		body := []byte(`{"job_class":"OwnJob","job_id":"j","arguments":[` + arguments + `]}`)
		if got := string(AppendClass(nil, body)); got != want {
			t.Errorf("%s: counted as %s, want %s", arguments, got, want)
		}
		if got := Describe(body); got.Class != want || got.Truncated {
			t.Errorf("%s: displayed as %+v, want all of a %s", arguments, got, want)
		}
	}
}

func TestPositionalArgumentsAreMaskedByTheirParameters(t *testing.T) {
	for _, tt := range []struct{ parameters, arguments, want string }{
		{`["user","token","id"]`, `1,"S",2`, `1, [masked], 2`},
		{`["user","tokens"]`, `1,"S","S"`, `1, [masked], [masked]`},
		{`["user","token"]`, `"M","m","deliver_now",{"args":[1,"S"]}`, `"M", "m", "deliver_now", {args: [1, [masked]]}`},
		{`["","","","token"]`, `"M","m","deliver_now","S"`, `"M", "m", "deliver_now", [masked]`},
		{`["token"]`, ``, ``},
		{`[]`, `1`, `1`},
		{`7`, `1`, `1`},
	} {
		body := `{"job_class":"A","job_id":"j","qserver_parameters":` + tt.parameters + `,"arguments":[` + tt.arguments + `]}`
		if got, _ := defaultMasker.Summarize([]byte(body)); got.Arguments != tt.want {
			t.Errorf("%s: got %s, want %s", body, got.Arguments, tt.want)
		}
	}
}
