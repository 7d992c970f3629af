package jobinfo

import (
	"bytes"
	"compress/zlib"
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"qserver/e2e/support/testmode"
)

const (
	jsonType    = "application/json"
	pickleType  = "application/x-python-serialize"
	msgpackType = "application/x-msgpack"
)

func jsonString(text string) string {
	encoded, _ := json.Marshal(text)
	return string(encoded)
}

func compress(data string, level int) []byte {
	var b bytes.Buffer
	w, _ := zlib.NewWriterLevel(&b, level)
	w.Write([]byte(data))
	w.Close()
	return b.Bytes()
}

// celeryMessage is a task whose data is compressed with gzip.
func celeryMessage(contentType, argsrepr, kwargsrepr, data string) string {
	compressed := compress(data, zlib.BestSpeed)
	if len(data) > maxCompressionRatio*len(compressed) {
		compressed = compress(data, zlib.HuffmanOnly)
	}

	const layout = `{"headers": {"task": "t", "argsrepr": %s, "kwargsrepr": %s, "compression": "application/x-gzip"}, ` +
		`"body": "%s", "content-type": %q, "properties": {"body_encoding": "base64"}}`
	encoded := base64.StdEncoding.EncodeToString(compressed)
	return fmt.Sprintf(layout, jsonString(argsrepr), jsonString(kwargsrepr), encoded, contentType)
}

// shortenedTask is a task whose headers show none of its data.
func shortenedTask(contentType, data string) string {
	return celeryMessage(contentType, "(...)", "{...}", data)
}

func railsJobWithJSON(arguments string) string {
	return `{"job_class":"J","job_id":"j","arguments":[` + arguments + `]}`
}

func serializedString(text string) string { return fmt.Sprintf(`s:%d:"%s";`, len(text), text) }

// serializedObject takes the names of properties and their serialized values in turn.
func serializedObject(class string, properties ...string) string {
	var b strings.Builder
	for i := 0; i < len(properties); i += 2 {
		b.WriteString(serializedString(properties[i]) + properties[i+1])
	}
	return fmt.Sprintf(`O:%d:"%s":%d:{%s}`, len(class), class, len(properties)/2, &b)
}

// serializedArray repeats a value to fill about size bytes, and ends with last.
func serializedArray(size int, value, last string) string {
	entry := "i:0;" + value
	count := size / len(entry)
	return fmt.Sprintf("a:%d:{%si:1;%s}", count+1, strings.Repeat(entry, count), last)
}

// cost returns the bytes that f allocates, which bound its peak memory, and its CPU time, which excludes waiting for a busy machine.
func cost(f func()) (allocated int, cpu time.Duration) {
	var before, after runtime.MemStats
	var start, end syscall.Rusage
	runtime.ReadMemStats(&before)
	syscall.Getrusage(syscall.RUSAGE_SELF, &start)
	f()
	syscall.Getrusage(syscall.RUSAGE_SELF, &end)
	runtime.ReadMemStats(&after)
	return int(after.TotalAlloc - before.TotalAlloc), time.Duration(end.Utime.Nano() - start.Utime.Nano())
}

func celeryRows(count int) string {
	var rows strings.Builder
	for i := range count {
		fmt.Fprintf(&rows, `{"id": %d, "name": "A regular customer", "note": "Paid in full"}, `, i)
	}
	return shortenedTask(jsonType, `[[[`+rows.String()+`"needle"]], {}, {}]`)
}

// largeBodies returns functions that build bodies of up to about the given size. The last value of each is "needle".
func largeBodies(size int) map[string]func() string {
	fill := func(text string) string { return strings.Repeat(text, size/len(text)) }
	needle := serializedString("needle")
	count := string(binary.BigEndian.AppendUint32(nil, uint32(size+1)))
	longKey := "X\x00\x00\x01\x00" + strings.Repeat("k", 1<<16) + "\x94"

	return map[string]func() string{
		"Celery rows": func() string { return celeryRows(size / 8) },
		"Celery chain": func() string {
			return shortenedTask(jsonType, `[[], {}, {"chain": [`+fill(`{"task":"t","args":[1,2,3]},`)+`{"task":"t","args":["needle"]}]}]`)
		},
		"msgpack":     func() string { return shortenedTask(msgpackType, "\x91\xdd"+count+fill("\x7f")+"\xa6needle") },
		"pickle":      func() string { return shortenedTask(pickleType, "("+fill("]")+"\x8c\x06needlet\x85.") },
		"pickle memo": func() string { return shortenedTask(pickleType, "\x8c\x06needle"+fill("\x94")+"\x85\x85.") },
		"pickle key": func() string {
			return shortenedTask(pickleType, "("+longKey+strings.Repeat(longKey, 20)+strings.Repeat("}h\x00Ns", 5000)+"\x8c\x06needlet\x85.")
		},
		"JSON list":    func() string { return railsJobWithJSON(fill("1234567890,") + `"needle"`) },
		"JSON object":  func() string { return railsJobWithJSON("{" + fill(`"a":1,`) + `"b":"needle"}`) },
		"JSON string":  func() string { return railsJobWithJSON(`"` + fill(`<P>Thank you</P>\r\n`) + `","needle"`) },
		"JSON escapes": func() string { return railsJobWithJSON(`"` + fill("\x7f") + `","needle"`) },
		"JSON nested lists": func() string {
			level := "[{" + strings.Repeat(`"a":1,`, size/6/40) + `"b":1},` + strings.Repeat("1,", maxParsedElements)
			return railsJobWithJSON(strings.Repeat(level, 40) + `"needle"` + strings.Repeat("]", 40))
		},
		"Laravel array": func() string { return laravelJob(1, "i:0;"+serializedArray(size, "N;", needle)) },
		"Laravel string": func() string {
			return laravelJob(2, "i:0;"+serializedString(fill("Thank you for your order.\n"))+"i:1;"+needle)
		},
		"Laravel chain": func() string {
			job := serializedString(serializedObject("J", "a", serializedArray(6000, "N;", "N;")))
			last := serializedString(serializedObject("J", "a", needle))
			return laravelJob(1, serializedString("chained")+serializedArray(size, job, last))
		},
		"Symfony": func() string {
			message := serializedObject("M", "a", serializedString(fill("Hi \xff")[:size*3/4]), "b", needle)
			envelope := envelopePrefix + ":1:{" + serializedString("message") + message + "}"
			return base64.StdEncoding.EncodeToString([]byte(envelope))
		},
		"kind's object": func() string { return `{"kind":"k","params":{` + fill(`"a":1,`) + `"b":"needle"}}` },
		"kind's list":   func() string { return `{"kind":"k","params":[` + fill("1234567890,") + `"needle"]}` },
		"plain JSON":    func() string { return "{" + fill(`"a":1,`) + `"b":"needle"}` },
		"plain PHP":     func() string { return serializedArray(size, "N;", needle) },
		"plain text":    func() string { return fill("Thank you\\n\n") + " needle" },
	}
}

// peakMemory returns how far the heap grows during f, when garbage is collected as eagerly as near a memory limit.
func peakMemory(f func()) int {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // so that f cannot outrun a collector whose thread is starved
	defer debug.SetGCPercent(debug.SetGCPercent(20))
	live := func() int {
		sample := []metrics.Sample{{Name: "/gc/heap/live:bytes"}}
		metrics.Read(sample)
		return int(sample[0].Value.Uint64())
	}
	runtime.GC()
	before := live()

	var peak atomic.Int64
	var done atomic.Bool
	var afterCollection func(int)
	afterCollection = func(int) {
		peak.Store(max(peak.Load(), int64(live())))
		if !done.Load() {
			runtime.AddCleanup(new(node), afterCollection, 0)
		}
	}
	afterCollection(0)
	f()
	done.Store(true)
	return max(int(peak.Load()), live()) - before
}

// checkLargeSearch searches for a body's last value, within limit bytes of memory.
func checkLargeSearch(tb testing.TB, name, text string, limit int) {
	body := []byte(text)
	var got Result
	peak := peakMemory(func() { got = NewSearch("needle").IgnoringCase().Explain(body, 0) })
	runtime.KeepAlive(body)

	tb.Logf("%s: %d MiB", name, peak>>20)
	if peak > limit {
		tb.Errorf("%s: a search of %d bytes took %d MiB, want at most %d", name, len(body), peak>>20, limit>>20)
	}
	if !got.Matched && !got.Unread {
		tb.Errorf("%s: a search for the last value gave %+v, want a match or an unread body", name, got)
	}
}

func TestSearchOfLargeBodyIsBounded(t *testing.T) {
	const limit = 52 << 20
	for name, build := range largeBodies(testmode.Size(3<<20, 1<<16)) {
		checkLargeSearch(t, name, build(), limit)
	}
}

// A container of 128 MiB accepts bodies of 13 MiB.
func BenchmarkTargetLargeBodySearch(b *testing.B) {
	for b.Loop() {
		for name, build := range largeBodies(13 << 20) {
			checkLargeSearch(b, name, build(), 72<<20)
		}
	}
}

// referringJobs returns jobs of about the given size, in which many small values refer to a large one.
func referringJobs(size int) map[string]string {
	const (
		mime   = `Symfony\Component\Mime\`
		target = "R:2;" // the job's first property
	)
	long := serializedString(strings.Repeat("é", size/4))
	wrapped := "a:1:{i:0;" + long + "}"
	many := serializedArray(size/2, "N;", "N;")
	part := func(parent string) string { return serializedObject(mime+`Part\DataPart`, "_parent", parent) }
	email := func(text, message string) string {
		return serializedObject(mime+"Email", "0", text, "1", "N;", "2", "N;", "3", "N;", "4", "N;", "5", message)
	}
	templated := serializedObject(`Symfony\Bridge\Twig\Mime\TemplatedEmail`, "0", "N;", "1", "N;", "2", "N;", "3", target)
	job := func(large, small string) string {
		return laravelJob(2, "i:0;"+large+"i:1;"+serializedArray(size/2, small, "N;"))
	}
	chained := serializedString("chained") + serializedArray(size/2, target, target)

	return map[string]string{
		"value":             job(many, target),
		"part's body":       job(long, serializedObject(mime+`Part\TextPart`, "body", target)),
		"part's parent":     job(wrapped, part(target)),
		"mail's text":       job(wrapped, part(email(target, "N;"))),
		"mail's message":    job("a:1:{i:0;"+wrapped+"}", part(email("N;", target))),
		"templated mail":    job(wrapped, part(templated)),
		"headers":           job(many, serializedObject(mime+`Header\Headers`, "headers", target)),
		"header":            job(long, serializedObject(mime+`Header\UnstructuredHeader`, "value", target)),
		"model's class":     job(long, serializedObject(`Illuminate\Contracts\Database\ModelIdentifier`, "class", target, "id", "i:1;")),
		"attributes":        job(many, serializedObject("M", "attributes", target, "primaryKey", "N;")),
		"hidden attributes": job(many, serializedObject("M", "attributes", "a:0:{}", "primaryKey", "N;", "hidden", target)),
		"collection":        job(many, serializedObject("C", "items", target, "escapeWhenCastingToString", "b:0;")),
		"chained job":       laravelJob(2, "i:0;"+serializedString(many)+chained),
		"kind's PHP string": `{"kind":"k","params":` + jsonString("a:2:{i:0;"+many+"i:1;"+serializedArray(size/2, target, "N;")+"}") + "}",
		"pickled string": shortenedTask(pickleType,
			"(X"+string(binary.LittleEndian.AppendUint32(nil, uint32(len(long))))+long+"\x94"+strings.Repeat("h\x00", size/16)+"t\x85."),
	}
}

// Each of these searches takes about 50 ms, or seconds if it reads the large value once per reference.
func TestReferencesTakeLinearTime(t *testing.T) {
	const limit = time.Second
	for name, body := range referringJobs(testmode.Size(1<<20, 1<<16)) {
		_, cpu := cost(func() { NewSearch("needle").Explain([]byte(body), 0) })
		if cpu > limit {
			t.Errorf("%s: a search of %d bytes took %v of CPU time, want at most %v", name, len(body), cpu, limit)
		}
	}
}
