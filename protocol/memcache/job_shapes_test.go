package memcache_test

import (
	"os"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"

	"qserver/e2e/support/testshape"
)

var plainSet = regexp.MustCompile(`(?m)^set \w+(/(delay|pri|lease|dedup|trace)=\w{1,5})* `)

// shaped gives the enqueues among these text commands the current shape.
func shaped(commands string) string {
	if !testshape.Active() {
		return commands
	}
	return plainSet.ReplaceAllStringFunc(commands, func(set string) string { return strings.TrimSpace(set) + testshape.Options() + " " })
}

var shapeFields = regexp.MustCompile(`,"(group|group_limit|key)":"\w+"|,"at_limit":true`)

// unshaped removes the current shape from the response to info.
func unshaped(line string) string {
	if !testshape.Active() {
		return line
	}
	return shapeFields.ReplaceAllString(line, "")
}

func TestJobShapes(t *testing.T) {
	testshape.Run(t, testshape.Concurrent, TestDrainLeader, TestDrainFollower, TestFollowerLost, TestLostFollowerCountsNoAttempt, TestPausedQueue, TestTTL)
}

func TestJobShapesOfTranscripts(t *testing.T) {
	for _, tt := range []struct {
		shapes []testshape.Shape
		files  string
	}{
		{testshape.All, "backoff delay-ms fail fail-ack kestrel lease-of-message meta-wait options-of-delete or or-wait purge touch ttl"},
		{testshape.Concurrent, "flush-allowed get-remove set wait"},
		{testshape.FIFO, "bury cas get get-open lapse oldest options-of-get position requeue skipped"},
	} {
		for name := range strings.FieldsSeq(tt.files) {
			text, err := os.ReadFile("testdata/transcripts/" + name + ".txt")
			if err != nil {
				t.Fatal(err)
			}
			for _, shape := range tt.shapes {
				shape.Run(t, name, func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						play(&player{t: t, kind: pipes, start: start, size: func() int { return 1 << 20 },
							clients: map[string]*client{}, unsent: map[string]string{}, names: map[string]string{}}, string(text))
					})
				})
			}
		}
	}
}
