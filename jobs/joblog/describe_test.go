package joblog

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"qserver/jobs/attempts"
	"qserver/jobs/jobinfo"
)

func TestEntriesKeepShortValuesButNoSecrets(t *testing.T) {
	const recipient = "o'neil@example.com"
	bodies := map[string][]byte{
		"form": []byte("password=hunter2&to=" + recipient),
		"JSON": []byte(`{"html":"` + strings.Repeat("<p>", 1000) + `","ids":[` + strings.Repeat("1,", 999) + `1],"token":"hunter2","to":"` + recipient + `"}`),
	}
	files, err := filepath.Glob("../jobinfo/testdata/produced/*.txt")
	must(t, err)
	for _, file := range files {
		bodies[strings.TrimSuffix(filepath.Base(file), ".txt")], err = os.ReadFile(file)
		must(t, err)
	}
	withoutRecipient := map[string]string{"celery-list": "4900", "laravel-named": "123", "laravel-chain": "1", "celery-chain": "shop.send",
		"celery-masked": "shop.send", "celery-protocol1-masked": "shop.send", "celery-shadow": "shop.send"}
	for name, body := range bodies {
		a := describe(&attempts.Ended{Body: body, Error: []byte("GET /?token=hunter2 failed")}, nil)
		if strings.Contains(a.Arguments, "hunter2") || a.Error != "GET /?token=[masked] failed" {
			t.Errorf("%s: logged %.200s with the error %s", name, a.Arguments, a.Error)
		}
		if want := cmp.Or(withoutRecipient[name], recipient); !jobinfo.NewSearch(want).Matches(a.Class, a.JobID, a.Arguments) {
			t.Errorf("%s: %s is missing from %.200s", name, want, a.Arguments)
		}
	}
}
