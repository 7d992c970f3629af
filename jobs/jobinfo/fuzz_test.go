package jobinfo

import (
	"flag"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

// readWithinBounds passes a body to every reader of the package, and checks that the cost is in proportion to size, which is the
// body's length before compression. Time is checked only while fuzzing, so the seeds pass on any machine.
func readWithinBounds(t *testing.T, text string, size int) {
	body := []byte(text)
	search := NewSearch("12").IgnoringCase()
	var checked, explained Result
	allocated, cpu := cost(func() {
		describe(t, text)
		defaultMasker.Summarize(body)
		defaultMasker.SummarizePlain(body, 200)
		checked = search.Check(body, 0)
		explained = search.Explain(body, 0)
		NewSearch(`(a\n·`).Explain(body, pythonPickleFlag|phpCompressedFlag) // also compared with what listings display
	})

	if checked.Matched != explained.Matched || checked.Unread != explained.Unread {
		t.Errorf("%.300q: Explain gave %+v, want the verdict of Check, %+v", text, explained, checked)
	}
	if limit := 4<<20 + 2000*size; allocated > limit {
		t.Errorf("%.300q: reading %d bytes allocated %d, want at most %d", text, size, allocated, limit)
	}
	fuzzing := flag.Lookup("test.fuzz").Value.String() != ""
	if limit := 250*time.Millisecond + time.Duration(size)*10*time.Microsecond; fuzzing && cpu > limit {
		t.Errorf("%.300q: reading %d bytes took %v of CPU time, want at most %v", text, size, cpu, limit)
	}
}

// stretch repeats up to 255 bytes of text, from the offset start. A cost that grows faster than the input shows only in a larger
// input than the fuzzer would build.
func stretch(text string, start uint16, length uint8) string {
	end := int(start) + int(length)
	if length == 0 || end > len(text) {
		return text
	}
	return text[:end] + strings.Repeat(text[start:end], (32<<10)/int(length)) + text[end:]
}

// addSeed adds a text that is not stretched.
func addSeed(f *testing.F, text string) { f.Add(text, uint16(len(text)/2), uint8(0)) }

// seedBodies returns jobs of every framework.
func seedBodies(f *testing.F) []string {
	bodies := slices.Collect(maps.Values(samples(f)))
	bodies = slices.AppendSeq(bodies, maps.Values(referringJobs(1000)))
	bodies = slices.AppendSeq(bodies, maps.Keys(kindBodies))
	for name := range strings.FieldsSeq(`celery-types celery-chain celery-deep celery-pickle celery-msgpack laravel-hidden laravel-chain
		symfony-attachment symfony-templated symfony-signed`) {
		bodies = append(bodies, string(produced(f, name)))
	}
	slices.Sort(bodies)
	return bodies
}

func FuzzBody(f *testing.F) {
	for _, body := range append(seedBodies(f), `{"user":12,"tags":["a\n"]}`, "to=12&token=t") {
		addSeed(f, body)
	}
	f.Fuzz(func(t *testing.T, body string, start uint16, length uint8) {
		body = stretch(body, start, length)
		readWithinBounds(t, body, len(body))
	})
}

func FuzzSerializedPHP(f *testing.F) {
	for _, body := range seedBodies(f) {
		if command := parseJSON(body).get("data", "command"); command != nil {
			addSeed(f, command.text)
		}
	}
	f.Fuzz(func(t *testing.T, data string, start uint16, length uint8) {
		data = stretch(data, start, length)
		job := `{"uuid":"u","displayName":"J","job":"h","data":{"commandName":"J","command":` + jsonString(data) + `}}`
		readWithinBounds(t, job, len(job))
		readWithinBounds(t, data, len(data))
	})
}

// FuzzCeleryData reaches the parsers that base64 and compression hide from FuzzBody.
func FuzzCeleryData(f *testing.F) {
	for _, body := range seedBodies(f) {
		if data := decodeCeleryBody(parseJSON(body)); data != "" {
			addSeed(f, data)
			addSeed(f, data[:len(data)/2])
		}
	}
	for _, data := range []string{"]\x94h\x00a.", "\x8c\x00\x94h\x00a.", "NN(\x86t.", "\xdd\xff\xff\xff\xff"} {
		addSeed(f, data)
	}
	f.Fuzz(func(t *testing.T, data string, start uint16, length uint8) {
		data = stretch(data, start, length)
		task := shortenedTask(jsonType, data)
		for _, contentType := range []string{jsonType, pickleType, msgpackType} {
			readWithinBounds(t, strings.Replace(task, jsonType, contentType, 1), len(data))
		}
	})
}
