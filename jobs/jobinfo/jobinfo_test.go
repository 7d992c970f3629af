package jobinfo

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"unicode"
	"unicode/utf8"

	"qserver/internal/apitypes"
)

// samples returns the payloads in testdata by name. Laravel 13.31 and 10.48, Symfony 7.4, Celery 5.6 and ActiveJob 7.2 produced
// those of the frameworks.
func samples(t testing.TB) map[string]string {
	files, _ := filepath.Glob("testdata/*.txt")
	all := make(map[string]string)
	for _, file := range files {
		body, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		all[strings.TrimSuffix(filepath.Base(file), ".txt")] = string(body)
	}
	return all
}

// describe checks the limits that hold for every body, and returns the job as "framework class|name=value|…".
func describe(t *testing.T, body string) string {
	t.Helper()
	job := Describe([]byte(body))
	if class := string(AppendClass(nil, []byte(body))); class != cmp.Or(job, new(apitypes.Job)).Class {
		t.Errorf("the class of %.200q is %q, but it is described as %+v", body, class, job)
	}
	if job == nil {
		return ""
	}
	text := summary(job)
	if len(job.Arguments) > maxArguments || len(text) > maxOutput+2*maxValue || job.Class == "" {
		t.Errorf("class %q, %d arguments and %d bytes for %.200q", job.Class, len(job.Arguments), len(text), body)
	}
	if !utf8.ValidString(text) || strings.ContainsFunc(text, func(r rune) bool { return unicode.In(r, unicode.Cc, unicode.Bidi_Control) }) {
		t.Errorf("%q is not printable", text)
	}
	return text
}

func summary(job *apitypes.Job) string {
	parts := []string{job.Framework + " " + job.Class}
	for _, a := range job.Arguments {
		parts = append(parts, strings.TrimPrefix(a.Name+"="+a.Value, "="))
	}
	if job.Encrypted {
		parts = append(parts, "encrypted")
	}
	if job.Truncated {
		parts = append(parts, "truncated")
	}
	return strings.Join(parts, "|")
}

func TestSamples(t *testing.T) {
	const (
		closure  = `|id=7|function="function () use ($id) { echo $id; }"`
		symfony  = `Symfony App\Message\SendInvoice|id=42|note="Ann's \"請求書\" C:\\x"|`
		envelope = symfony + `plan=App\Message\Plan::Pro|due=DateTimeImmutable("2026-05-01 12:00:00.000000", "UTC")`
	)
	want := map[string]string{
		"activejob-job": `ActiveJob Billing::InvoiceJob|gid://shop/User/42|9223372036854775808|"請求書"|:pro|{a: [1, null], b: 2}|{x: 1}|` +
			`due=Date("2026-05-01")|amount=BigDecimal("19.5")|wait=Duration(300)|days=Range {begin: 1, end: 3, exclude_end: false}|` +
			`at=TimeWithZone("2026-05-01T09:00:00.000000000+09:00")`,
		"activejob-mailer":  `ActiveJob UserMailer#welcome|"UserMailer"|"welcome"|"deliver_now"|params={user: gid://shop/User/42}|args=[1]`,
		"celery-empty":      `Celery shop.tasks.clean`,
		"celery-hidden":     `Celery shop.tasks.charge|args=(<card>,)`,
		"celery-protocol1":  `Celery shop.tasks.add|1|2|c=3`,
		"celery-task":       `Celery shop.tasks.send_invoice|args=(42, '請求書, \'May\'')|kwargs={'copy': True, 'lines': [1, {'a': None}]}`,
		"kind-compact":      `JSON send_mail|to="Zoë <zoe@example.com>"|order=9223372036854775807|cc=[]`,
		"kind-jsonb":        `JSON send_mail|cc=[]|to="Zoë <zoe@example.com>"|order=9223372036854775807`,
		"laravel-broadcast": `Laravel App\Events\Shipped|order=9`,
		"laravel-closure":   `Laravel Closure (laravel.php:35)` + closure,
		"laravel-encrypted": `Laravel App\Jobs\Charge|encrypted`,
		"laravel-job": `Laravel App\Jobs\SendInvoice|user=App\Models\User(42)|amount=19.5|note="請求書 \"May\""|plan=App\Enums\Plan::Pro|` +
			`due=Carbon\Carbon("2026-05-01 12:00:00.000000", "UTC")|copies=App\Models\User([42, 43])|` +
			`lines=Illuminate\Support\Collection({a: 1, b: [true, null]})`,
		"laravel-listener":       `Laravel App\Listeners\Notify|App\Events\Shipped {order: 9}`,
		"laravel-mailable":       `Laravel App\Mail\Welcome|user=App\Models\User(42)|coupon="SPRING"|to=[{name: null, address: "ann@example.com"}]`,
		"laravel-model":          `Laravel App\Jobs\Plain|a=App\Models\User(42)|b=ArrayObject {0: 0, 1: [1], 2: [], 3: null}|c=-INF`,
		"laravel-notification":   `Laravel App\Notifications\Paid|invoice=7|notifiables=App\Models\User([42])|channels=["mail"]`,
		"laravel-plain-mailable": `Laravel App\Mail\Plain|subject="Hi"|mailer="smtp"|order=3`,
		"laravel-references": `Laravel App\Jobs\Plain|a=[stdClass {n: 9223372036854775807}, App\Enums\Plan::Pro]|` +
			`b=stdClass {n: 9223372036854775807}|c=App\Enums\Plan::Pro`,
		"laravel-signed-closure": `Laravel Closure (laravel.php:37)` + closure,
		"laravel-string":         `Laravel App\Jobs\Legacy|id=5`,
		"symfony-base64":         `Symfony App\Message\Upload|data="\xff\x00PNG"`,
		"symfony-json":           symfony + `plan="pro"|due="2026-05-01T12:00:00+00:00"`,
		"symfony-php":            envelope,
		"symfony-retry":          strings.Replace(envelope, "|", "|(last error)=RuntimeException: failed|", 1),
	}
	want["celery-transport"] = want["celery-task"] // reordered as by clients/python
	want["kind-python"] = want["kind-compact"]
	all := samples(t)
	for name := range want {
		if all[name] == "" {
			t.Errorf("%s: no such sample", name)
		}
	}
	for name, body := range all {
		whole := want[strings.Replace(name, "laravel10", "laravel", 1)]
		if got := describe(t, body); got != whole {
			t.Errorf("%s:\n got %s\nwant %s", name, got, whole)
		}
		class, _, _ := strings.Cut(whole, "|")
		for end := range len(body) {
			got := describe(t, body[:end])
			if got != "" && got != whole && !(strings.HasPrefix(got, class+"|") && strings.HasSuffix(got, "|truncated")) {
				t.Fatalf("%s cut at %d: %s", name, end, got)
			}
		}
	}
}

// laravelJob is a job of class J with the serialized properties.
func laravelJob(count int, properties string) string {
	command, _ := json.Marshal(fmt.Sprintf(`O:1:"J":%d:{%s}`, count, properties))
	return `{"uuid":"u","displayName":"J","job":"h","data":{"commandName":"J","command":` + string(command) + `}}`
}

func TestUnusualBodies(t *testing.T) {
	const rails = `{"job_class":"J","job_id":"1","arguments":`
	huge := strings.Repeat("あ", MaxInput)
	shortened := `"` + strings.Repeat("あ", (maxValue-1)/3) + "…|truncated"
	for name, tt := range map[string]struct{ body, want string }{
		"empty":             {"", ""},
		"other JSON":        {`{"displayName":"Ann","job":"baker","data":{"job_class":"A"}}`, ""},
		"other headers":     {`{"headers":{"type":"order","task":"pack"},"body":"x"}`, ""},
		"other PHP":         {`O:1:"J":0:{}`, ""},
		"indented":          {"{\n \"job_class\": \"J\",\n \"job_id\": 1,\n \"arguments\": [\n  1.0 ,\n  true\n ]\n}", "ActiveJob J|1.0|true"},
		"controls":          {`{"job_class":"\u001b[2J\n","job_id":1,"arguments":[{"\u202e":"\u009b<b>"}]}`, `ActiveJob \x1b[2J\n|{\u202e: "\u009b<b>"}`},
		"huge JSON":         {rails + `[1,"` + huge + `",2]}`, "ActiveJob J|1|" + shortened},
		"huge PHP":          {laravelJob(2, fmt.Sprintf(`s:1:"a";i:1;s:1:"b";s:%d:"%s";`, len(huge), huge)), "Laravel J|a=1|b=" + shortened},
		"huge Celery":       {`{"headers":{"task":"t","argsrepr":"(1,)","kwargsrepr":"{}"},"body":"` + huge + `"}`, "Celery t|args=(1,)"},
		"many":              {rails + "[" + strings.Repeat("1,", 999) + "1]}", "ActiveJob J" + strings.Repeat("|1", maxArguments) + "|truncated"},
		"long list":         {rails + "[[" + strings.Repeat("1,", 2000) + "1],2]}", "ActiveJob J|[" + strings.Repeat("1, ", maxValue/3-1) + "1,…|2|truncated"},
		"deep JSON":         {rails + strings.Repeat("[", MaxInput), "ActiveJob J|" + strings.Repeat("[", maxDepth-2) + "…|truncated"},
		"deep PHP":          {laravelJob(1, `s:1:"a";`+strings.Repeat("a:1:{i:0;", 5000)), "Laravel J|a=" + strings.Repeat("[", maxDepth-1) + "…|truncated"},
		"cycle":             {laravelJob(1, `s:1:"a";r:1;`), "Laravel J|a=J {a: J {…}}"},
		"R takes no slot":   {laravelJob(4, `s:1:"a";i:1;s:1:"b";R:2;s:1:"c";i:2;s:1:"d";R:3;`), "Laravel J|a=1|b=1|c=2|d=2"},
		"missing reference": {laravelJob(2, `s:1:"a";r:0;s:1:"b";r:9;`), "Laravel J|a=…|b=…"},
		"Serializable":      {laravelJob(3, `s:1:"a";C:1:"S":4:{i:1;}s:1:"b";i:2;s:1:"c";R:3;`), "Laravel J|a=S {…}|b=2|c=…"},
		"false count":       {laravelJob(1<<31-1, `s:1:"a";i:1;`), "Laravel J|a=1|truncated"},
		"negative length":   {laravelJob(1, `s:1:"a";s:-1:"";`), `Laravel J|a="…|truncated`},
		"own job property":  {laravelJob(2, `s:3:"job";i:1;s:1:"a";N;`), "Laravel J|job=1|a=null"},
		"Symfony errors": {`{"headers":{"type":"M","Content-Type":"application/json","X-Message-Stamp-Symfony\\Component\\Messenger\\Stamp\\ErrorDetailsStamp":` +
			`"[{\"exceptionClass\":\"A\"},{\"exceptionClass\":\"B\",\"exceptionMessage\":\"no\"}]"},"body":"{\"id\":1}"}`, `Symfony M|(last error)=B: no|id=1`},
		"Symfony XML": {`{"headers":{"type":"M","Content-Type":"application/xml"},"base64":"PGE+/w=="}`, `Symfony M|"<a>\xff"`},
	} {
		if got := describe(t, tt.body); got != tt.want {
			t.Errorf("%s:\n got %s\nwant %s", name, got, tt.want)
		}
	}
}

// Each array refers twice to the one before it, so the last one expands to 2^100 values.
func TestSharedReferencesAreBounded(t *testing.T) {
	var properties strings.Builder
	properties.WriteString(`i:0;a:0:{}`)
	for i := 1; i <= 100; i++ {
		fmt.Fprintf(&properties, `i:%d;a:2:{i:0;R:%d;i:1;R:%[2]d;}`, i, i+1)
	}
	if got := describe(t, laravelJob(101, properties.String())); !strings.HasPrefix(got, "Laravel J|0=[]|1=[[], []]|") || !strings.HasSuffix(got, "…|truncated") {
		t.Errorf("a job with nested lists: got %s, want its first lists and then truncation", got)
	}
}

func TestParsingNeedsMemoryInProportionToTheBody(t *testing.T) {
	lists := "1"
	for range 4 {
		lists = "[" + strings.Repeat(lists+",", 29) + lists + "]"
	}
	headers := `i:0;a:3000:{` + strings.Repeat(`s:4:"name";s:5:"value";`, 3000) + `}`
	const mail = `i:0;O:28:"Symfony\Component\Mime\Email":6:{i:0;N;i:1;N;i:2;N;i:3;N;i:4;N;i:5;a:1:{i:0;R:2;}}`
	for name, body := range map[string]string{
		"short lists":    `{"job_class":"J","job_id":"1","arguments":` + lists + "}",
		"shared headers": laravelJob(501, headers+strings.Repeat(mail, 500)),
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		parse([]byte(body))
		runtime.ReadMemStats(&after)
		if ratio := int(after.TotalAlloc-before.TotalAlloc) / len(body); ratio > 30 {
			t.Errorf("%s: allocated %d times the body's size", name, ratio)
		}
	}
}
