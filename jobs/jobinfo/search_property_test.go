package jobinfo

import (
	"bytes"
	"encoding/json"
	"math/rand/v2"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"

	"qserver/e2e/support/testmode"
)

// The random values consist of words that resemble lengths, indexes, type tags and parts of escapes, and of separators that
// encoders escape. No word occurs in another as a whole word.
var (
	randomNumbers = []int{0, 1, 2, 3, 5, 18, 36, 49, 4711, 47110, 1 << 40}
	randomWords   = strings.Fields(`a b i s n N O 1 18 4711 ew new ab tab orm form x01 xff Müller ller 山田 𠮷野
		lee@example.com nlee@example.com o'neil@example.com neil@example.com`)
	randomKeys       = []string{"user", "to", "client_id", "note", "größe"}
	randomSeparators = []string{" ", ", ", "\n", "\r\n", "\t", "\f", "\b", "\x00", "\x01", "\u2028", "/", `\`, `\\`, `"`, " '", `";`, "}", "<", "😀"}
	encodingWords    = strings.Fields("u00fc u0000 u2028 ud83d maxTries stamps _aj_symbol_keys callbacks base64")
)

// randomJob is a job's arguments, and the words in their keys and values.
type randomJob struct {
	random    *rand.Rand
	arguments map[string]any
	words     []string
}

func (j *randomJob) word(choices []string) string {
	word := choices[j.random.IntN(len(choices))]
	j.words = append(j.words, word)
	return word
}

func (j *randomJob) object(depth int) map[string]any {
	members := make(map[string]any)
	for range 1 + j.random.IntN(4) {
		key := j.word(randomKeys)
		if _, exists := members[key]; !exists {
			members[key] = j.value(depth + 1)
		}
	}
	return members
}

func (j *randomJob) value(depth int) any {
	switch choice := j.random.IntN(16); {
	case choice < 3 && depth < 5:
		return j.object(depth)
	case choice < 5 && depth < 5:
		return []any{j.value(depth + 1), j.value(depth + 1)}
	case choice < 8:
		number := randomNumbers[j.random.IntN(len(randomNumbers))]
		j.words = append(j.words, strconv.Itoa(number))
		return number
	case choice == 8:
		return []any{nil, true, false, 18.5, "", []any{}}[j.random.IntN(6)]
	case choice == 9: // longer than a listing displays
		return strings.Repeat("-- ", 300+j.random.IntN(120)) + j.text()
	case choice == 10:
		return append(make([]any, maxParsedElements), j.text())
	}
	return j.text()
}

func (j *randomJob) text() string {
	var text strings.Builder
	text.WriteString(j.word(randomWords))
	for range j.random.IntN(4) {
		text.WriteString(randomSeparators[j.random.IntN(len(randomSeparators))] + j.word(randomWords))
	}
	return text.String()
}

func TestSearchWithRealEncoders(t *testing.T) {
	testmode.External(t)
	random := testmode.Rand(t)
	jobs := make([]randomJob, 60)
	for i := range jobs {
		jobs[i].random = random
		jobs[i].arguments = jobs[i].object(0)
	}

	for program, script := range map[string]string{"php": "encode.php", "python3": "encode.py", "ruby": "encode.rb"} {
		t.Run(program, func(t *testing.T) {
			for i, bodies := range encodeJobs(t, program, script, jobs) {
				for format, body := range bodies {
					checkSelection(t, format, body, jobs[i].words)
					checkListing(t, format, body)
				}
			}
		})
	}
}

// encodeJobs runs a script of testdata/encoders, and returns each job's bodies by the name of their format.
func encodeJobs(t *testing.T, program, script string, jobs []randomJob) []map[string][]byte {
	var input, stderr bytes.Buffer
	for _, job := range jobs {
		if err := json.NewEncoder(&input).Encode(job.arguments); err != nil {
			t.Fatal(err)
		}
	}

	cmd := exec.CommandContext(t.Context(), "../../scripts/environments/run", "newest", program, "testdata/encoders/"+script)
	cmd.Stdin = &input
	cmd.Stderr = &stderr
	output, err := cmd.Output()
	if cmd.ProcessState.ExitCode() == 69 { // the environment is not installed
		testmode.Missing(t, "%s", &stderr)
	}
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, &stderr)
	}

	bodies := make([]map[string][]byte, len(jobs))
	lines := json.NewDecoder(bytes.NewReader(output))
	for i := range bodies {
		if err := lines.Decode(&bodies[i]); err != nil {
			t.Fatalf("line %d from %s: %v", i+1, script, err)
		}
	}
	return bodies
}

// checkSelection checks that a body matches exactly the given words. In a format that we do not read, it must not miss one silently.
func checkSelection(t *testing.T, format string, body []byte, words []string) {
	texts := slices.Concat(randomWords, randomKeys, encodingWords)
	for _, number := range randomNumbers {
		texts = append(texts, strconv.Itoa(number))
	}

	for _, text := range texts {
		got := NewSearch(text).Explain(body, 0)
		if strings.HasPrefix(format, "unread") {
			if !got.Matched && !got.Unread {
				t.Fatalf("%s: %q in %q: got %+v, want a match or an unread body", format, text, body, got)
			}
			continue
		}

		want := slices.Contains(words, text)
		if got.Matched != want || got.Unread {
			t.Fatalf("%s: %q in %q: got %+v, want a match: %v", format, text, body, got, want)
		}
		if want && !strings.Contains(got.Excerpt, text) {
			t.Fatalf("%s: %q in %q: got the excerpt %q, want it to contain the text", format, text, body, got.Excerpt)
		}
		if want && !NewSearch(got.Excerpt).Check(body, 0).Matched {
			t.Fatalf("%s: the excerpt %q does not find %q", format, got.Excerpt, body)
		}
	}
}

// checkListing checks that what a listing displays of a body finds it, also when a narrow column has shortened it.
func checkListing(t *testing.T, format string, body []byte) {
	preview := []rune(strings.Map(PreviewRune, string(body)))
	texts := []string{string(preview[:min(len(preview), previewLength)])}
	if job := Describe(body); job != nil {
		texts = []string{job.Class + " " + Arguments(job), job.Class, job.ID}
		for _, a := range job.Arguments {
			texts = append(texts, a.Value)
		}
	}
	for width := 40; width < 50; width++ {
		texts = append(texts, shorten(texts[0], width))
	}

	for _, text := range texts {
		if text != "" && !NewSearch(text).Check(body, 0).Matched {
			t.Fatalf("%s: the displayed text %q does not find %q", format, text, body)
		}
	}
}
