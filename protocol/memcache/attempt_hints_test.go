package memcache_test

import (
	"fmt"
	"testing"
	"time"

	"qserver/jobs/attempts"
)

func TestAttemptHints(t *testing.T) {
	const job = `{"job_class":"A","job_id":"j","arguments":[]}`
	const unhinted = "1 succeeded, 0 failed, waited 0, ran 2"
	const skipped = "0 succeeded, 0 failed, waited 0, ran 0"
	for command, want := range map[string]string{
		"md q C%d Prun_us=500000":                     "1 succeeded, 0 failed, waited 1.5, ran 0.5",
		"md q C%d Pother,run_us=0":                    "1 succeeded, 0 failed, waited 2, ran 0",
		"ms q 1 Lfail,id=%d,ack Prun_us=500000\r\nx":  "0 succeeded, 1 failed, waited 1.5, ran 0.5",
		"ms q 1 Lfail,id=%d,bury Prun_us=500000\r\nx": "0 succeeded, 1 failed, waited 1.5, ran 0.5",
		"md q C%d Prun_us=9000000":                    unhinted,
		"md q C%d Prun_us=-1":                         unhinted,
		"md q C%d Prun_us=18446744073709552":          unhinted,
		"md q C%d Pskipped":                           skipped,
		"md q C%d Prun_us=0,skipped=expired":          skipped,
	} {
		bubble(t, nil, func(t *testing.T, s *server) {
			c := s.dial()
			c.do(fmt.Sprintf("ms q %d\r\n%s\r\n", len(job), job), "HD\r\n")
			c.send("mg q v c\r\n")
			var size, receipt uint64
			if _, err := fmt.Sscanf(c.line(), "VA %d c%d", &size, &receipt); err != nil {
				t.Fatal(err)
			}
			c.want(job + "\r\n")
			time.Sleep(2 * time.Second)
			c.do(fmt.Sprintf("md q C%d Prun_us=7\r\n", receipt+1), "NF\r\n") // must not affect the next command
			c.do(fmt.Sprintf(command, receipt)+"\r\n", "HD\r\n")

			got := ""
			s.Store.Classes().Each(func(c attempts.Stats) {
				got = fmt.Sprintf("%d succeeded, %d failed, waited %.3g, ran %.3g", c.Succeeded, c.Failed, c.WaitSeconds, c.RunSeconds)
			})
			if got != want {
				t.Errorf("%q: got %q, want %q", command, got, want)
			}
		})
	}
}
