package dashboard

import (
	"cmp"
	"fmt"
	"html/template"
	"net/http"
	"net/url"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"
	"unicode"
)

// Plain pages are for browsers without JavaScript. They show the tables and texts of the regular pages, but offer no
// actions.

// IsPlain reports whether a request asks for the version of a page that needs no JavaScript.
func IsPlain(r *http.Request) bool {
	if _, ok := plainPages[r.URL.Path]; !ok {
		return false
	}
	return r.URL.Query().Has("plain") && r.Method == http.MethodGet
}

// row is a JSON object from an API response.
type row map[string]any

// column defines a table column. show returns a cell's text and its link, which may be empty.
type column struct {
	label, sort string // the heading's key in texts.js; the API's sort parameter, or "" if not sortable
	number      bool
	show        func(r row) (text, link string)
}

// plainPage defines a page with one table. apiPath returns the API path for the page's query, rowsField names the
// response field with the rows, and title is a key in texts.js.
type plainPage struct {
	title, rowsField string
	apiPath          func(q url.Values) string
	columns          []column
}

// textColumn returns a table column that shows the named JSON field as text.
func textColumn(label, name string) column {
	show := func(record row) (text, link string) { return record.text(name), "" }
	return column{label: label, show: show}
}

// numberColumn returns a table column that shows the named JSON field as a number. sort is the API's sort parameter for it,
// or "" if it is not sortable.
func numberColumn(label, name, sort string) column {
	show := func(record row) (text, link string) { return record.text(name), "" }
	return column{label: label, sort: sort, number: true, show: show}
}

// percentColumn returns a sortable table column that shows the named JSON field as a percentage: 0.125 becomes "12.5%".
func percentColumn(label, name string) column {
	show := func(record row) (text, link string) {
		share, _ := record[name].(float64)
		return fmt.Sprintf("%.1f%%", 100*share), ""
	}

	return column{label: label, sort: name, number: true, show: show}
}

// durationColumn returns a table column that shows the named JSON field, in milliseconds, as a duration: 90200 becomes "1m30s".
func durationColumn(label, name, sort string) column {
	show := func(record row) (text, link string) {
		ms, _ := record[name].(float64)
		duration := time.Duration(ms) * time.Millisecond
		return duration.Round(time.Second).String(), ""
	}

	return column{label: label, sort: sort, number: true, show: show}
}

// timeColumn returns a column that shows a time in UTC. The field may be in RFC 3339 or Unix milliseconds.
func timeColumn(label, name string) column {
	show := func(record row) (text, link string) {
		at, _ := time.Parse(time.RFC3339, record.text(name))
		if ms, ok := record[name].(float64); ok {
			at = time.UnixMilli(int64(ms))
		}

		if at.IsZero() {
			return "–", ""
		}
		return at.UTC().Format("2006-01-02 15:04:05 UTC"), ""
	}

	return column{label: label, show: show}
}

// queueLinkColumn returns a column of links to queues. Each row has the displayed name in nameField, and the
// percent-encoded name in escapedField. Pass "" if the rows have no such field.
func queueLinkColumn(nameField, escapedField, sortKey string) column {
	show := func(record row) (text, link string) {
		name := record.text(nameField)
		if escapedField == "" {
			return name, "queue?name=" + url.QueryEscape(name)
		}
		return name, "queue?name=" + record.text(escapedField)
	}

	return column{label: "q.name", sort: sortKey, show: show}
}

// jobOrPreview shows the class and arguments of a framework's job, or else the beginning of the body.
func jobOrPreview(record row) (text, link string) {
	job, ok := record["job"].(map[string]any)
	if !ok {
		return record.text("preview"), ""
	}

	class := row(job).text("class")
	text = strings.TrimSpace(class + " " + jobArguments(job))
	if runes := []rune(text); len(runes) > maxJobText {
		text = string(runes[:maxJobText]) + "…"
	}
	return text, ""
}

// jobArguments lists a job's arguments, as in "42, locale: en".
func jobArguments(job row) string {
	arguments, _ := job["arguments"].([]any)

	var shown []string
	for _, item := range arguments {
		argument, _ := item.(map[string]any)
		value := row(argument).text("value")
		if name := row(argument).text("name"); name != "" {
			value = name + ": " + value
		}
		shown = append(shown, value)
	}

	return strings.Join(shown, ", ")
}

// classCounts lists the job classes that failed with one error, and their counts, as in "MailJob (3), SyncJob (1)".
func classCounts(record row) (text, link string) {
	classes, _ := record["classes"].([]any)

	var shown []string
	for _, item := range classes {
		entry, _ := item.(map[string]any)
		class := cmp.Or(row(entry).text("class"), "–")
		count := row(entry).text("count")
		shown = append(shown, class+" ("+count+")")
	}

	if record["classes_partial"] == true {
		shown = append(shown, "…")
	}
	return strings.Join(shown, ", "), ""
}

// maxJobText is the number of characters after which a job's cell is truncated.
const maxJobText = 240

// text formats the named field for display, or returns "" if it is missing or null.
func (r row) text(name string) string {
	switch value := r[name].(type) {
	case nil:
		return ""
	case float64:
		return strconv.FormatFloat(value, 'f', -1, 64) // never with an exponent
	default:
		return fmt.Sprint(value)
	}
}

// encodeParameters returns a query string with the named parameters of query, omitting empty ones.
func encodeParameters(query url.Values, names ...string) string {
	selected := url.Values{}
	for _, name := range names {
		if value := query.Get(name); value != "" {
			selected.Set(name, value)
		}
	}
	return selected.Encode()
}

// ignoresCase reports whether a page's query has a search that ignores case, as in words.js.
func ignoresCase(query url.Values) bool {
	return query.Get("search") != "" && query.Get("case") != "match"
}

var queueColumns = []column{
	queueLinkColumn("name", "name_escaped", "name"),
	numberColumn("q.ready", "ready", "ready"),
	durationColumn("q.oldest", "oldest_ms", "age"),
	numberColumn("q.in", "in_per_s", "in"),
	numberColumn("q.out", "out_per_s", "out"),
	percentColumn("m.failures", "failure_rate"),
	numberColumn("q.workers", "consumers_working", "workers"),
	numberColumn("q.delayed", "delayed", "delayed"),
	numberColumn("nav.retries", "retrying", "retrying"),
	numberColumn("q.dead", "dead", "dead"),
}

var plainPages = map[string]plainPage{
	"/": {
		title:     "nav.index",
		rowsField: "queues",
		apiPath:   func(url.Values) string { return "/queues?sort=trouble&limit=20" },
		columns:   queueColumns,
	},
	"/queues": {
		title:     "nav.queues",
		rowsField: "queues",
		apiPath: func(query url.Values) string {
			sortBy := cmp.Or(query.Get("sort"), "trouble")
			return "/queues?sort=" + sortBy + "&" + encodeParameters(query, "filter", "order", "after")
		},
		columns: queueColumns,
	},
	"/queue": {
		title:     "q.messages",
		rowsField: "messages",
		apiPath: func(query url.Values) string {
			selectors := encodeParameters(query, "name", "filter", "class", "search", "group", "after")
			if ignoresCase(query) {
				selectors += "&ignore_case=true"
			}

			state := cmp.Or(query.Get("show"), "ready")
			return "/queue/messages?limit=50&state=" + state + "&" + selectors
		},
		columns: []column{
			textColumn("msg.id", "id"),
			{label: "msg.body", show: jobOrPreview},
			timeColumn("msg.since", "enqueued"),
			textColumn("d.error", "error"),
			numberColumn("msg.size", "size", ""),
			textColumn("g.group", "group"),
		},
	},
	"/retries": {
		title:     "nav.retries",
		rowsField: "retries",
		apiPath: func(query url.Values) string {
			return "/retries?" + encodeParameters(query, "filter", "class", "after")
		},
		columns: []column{
			numberColumn("nav.retries", "count", ""),
			textColumn("d.error", "error"),
			{label: "job.class", show: classCounts},
			{label: "q.name", show: func(record row) (text, link string) {
				return record.text("queue"), "queue?show=retrying&name=" + record.text("queue_escaped")
			}},
			numberColumn("msg.try", "attempt", ""),
			timeColumn("msg.due", "next_due"),
		},
	},
	"/failures": {
		title:     "nav.failures",
		rowsField: "failures",
		apiPath: func(query url.Values) string {
			return "/failures?" + encodeParameters(query, "filter", "class", "after")
		},
		columns: []column{
			numberColumn("nav.failures", "count", ""),
			textColumn("d.error", "error"),
			textColumn("job.class", "class"),
			queueLinkColumn("queue", "queue_escaped", ""),
			timeColumn("msg.failed", "last"),
		},
	},
	"/dead": {
		title:     "nav.dead",
		rowsField: "errors",
		apiPath: func(query url.Values) string {
			return "/errors?" + encodeParameters(query, "filter", "class", "after")
		},
		columns: []column{
			numberColumn("q.dead", "count", ""),
			textColumn("d.error", "error"),
			{label: "job.class", show: classCounts},
			{label: "q.name", show: func(record row) (text, link string) {
				return record.text("queue"), "queue?show=dead&name=" + record.text("queue_escaped")
			}},
			timeColumn("msg.failed", "last"),
		},
	},
	"/recurring": {
		title:     "nav.recurring",
		rowsField: "schedules",
		apiPath:   func(query url.Values) string { return "/cron?" + encodeParameters(query, "after") },
		columns: []column{
			textColumn("r.job", "name"),
			queueLinkColumn("queue", "", ""),
			textColumn("nav.recurring", "line"),
			timeColumn("r.last", "last"),
			timeColumn("r.next", "next"),
		},
	},
	"/workers": {
		title:     "nav.workers",
		rowsField: "workers",
		apiPath:   func(url.Values) string { return "/workers" },
		columns: []column{
			{label: "w.worker", show: func(record row) (text, link string) {
				if name := record.text("name"); name != "" {
					return name + " (" + record.text("address") + ")", ""
				}
				return record.text("address"), ""
			}},
			textColumn("q.name", "queues"),
			numberColumn("w.job", "held_count", ""),
			numberColumn("w.taken", "taken_total", ""),
			numberColumn("w.failed", "failed_total", ""),
			timeColumn("w.since", "since_ms"),
		},
	},
	"/log": {
		title:     "nav.log",
		rowsField: "audit",
		apiPath:   func(query url.Values) string { return "/audit?" + encodeParameters(query, "filter", "after") },
		columns: []column{
			timeColumn("l.at", "at_ms"),
			textColumn("l.who", "who"),
			textColumn("l.what", "do"),
			queueLinkColumn("queue", "", ""),
			{label: "l.what", show: func(entry row) (text, link string) {
				return strings.TrimSpace(entry.text("action") + " " + entry.text("text")), ""
			}},
			textColumn("l.from", "from"),
		},
	},
}

// cell is a cell of a plain table, or a link of the page.
type cell struct {
	Text, Link string
	Number     bool
	Here       bool
}

// plainView is the data of the template plain.html.
type plainView struct {
	Title, Error, Filter, Next, Files, Find, Form string
	Pages, Head                                   []cell
	Rows                                          [][]cell
	Keep                                          map[string]string // parameters that the filter form preserves
}

// searchLabelKey is the key of the word "search" in texts.js, where it describes the keyboard shortcut "/".
const searchLabelKey = "k./"

// ServePlain renders a dashboard page as a read-only HTML table, for browsers without JavaScript. The request must
// satisfy IsPlain. ask must fetch a path relative to /api/v1 with the sender's permissions, and decode the JSON
// response into answer.
func ServePlain(w http.ResponseWriter, r *http.Request, ask func(address string, answer any) error) {
	params := r.URL.Query()
	page := plainPages[r.URL.Path]
	translate := textsFor(r)

	assetPath := strings.TrimPrefix(filesPrefix, "/") + loadAssets().version
	data := plainView{
		Title:  translate(page.title),
		Filter: params.Get("filter"),
		Files:  assetPath,
		Find:   translate(searchLabelKey),
		Keep:   hiddenFormFields(params),
		Pages:  navigationLinks(r.URL.Path, params, translate),
		Head:   page.headings(r.URL.Path, params, translate),
	}

	// The overview shows only some queues, so its search form submits to the page that lists them all.
	if r.URL.Path == "/" {
		data.Form = "queues"
	}

	var response map[string]any
	if err := ask(page.apiPath(params), &response); err != nil {
		data.Error = showControlChars(err.Error())
	} else if page.rowsField == "retries" && response["partial"] == true {
		data.Error = translate("retry.partial")
	}

	data.Rows = page.tableRows(response)
	data.Next = nextPageLink(r.URL, response)

	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Content-Security-Policy", contentSecurityPolicy)
	plainTemplate().Execute(w, data) // fails if the client has disconnected
}

// nextPageLink returns a link that continues the current page at the response's cursor, or "" on the last page.
func nextPageLink(current *url.URL, response map[string]any) string {
	next, err := url.Parse(fmt.Sprint(response["next"]))
	if err != nil || !next.Query().Has("after") {
		return ""
	}

	params := current.Query()
	if current.Path == "/" { // the overview links to the full list of queues instead
		return plainLink(params, "queues", url.Values{})
	}

	params.Set("after", next.Query().Get("after"))
	return "?" + params.Encode()
}

// plainLink returns a link that stays on the pages without JavaScript. It keeps the language of params, which are the
// current page's parameters.
func plainLink(params url.Values, address string, query url.Values) string {
	query.Set("plain", "1")
	if language := knownLanguage(params); language != "" {
		query.Set("lang", language)
	}
	return address + "?" + query.Encode()
}

// knownLanguage returns the language that params ask for, or "" if the dashboard does not have it.
func knownLanguage(params url.Values) string {
	for _, language := range []string{"en", "ja"} {
		if strings.HasPrefix(params.Get("lang"), language) {
			return language
		}
	}
	return ""
}

// navigationLinks returns the links to the main pages.
func navigationLinks(currentPath string, params url.Values, translate func(string) string) (links []cell) {
	for _, path := range []string{"/", "/queues", "/retries", "/failures", "/dead", "/recurring", "/workers", "/log"} {
		links = append(links, cell{
			Text: translate(plainPages[path].title),
			Link: plainLink(params, "."+path, url.Values{}),
			Here: path == currentPath,
		})
	}
	return append(links, cell{Text: translate("nav.manual"), Link: "./docs"})
}

// hiddenFormFields returns the parameters that the filter form preserves.
func hiddenFormFields(params url.Values) map[string]string {
	kept := map[string]string{"plain": "1"}
	for _, name := range []string{"name", "show", "class", "search", "case", "group", "sort", "order"} {
		if params.Has(name) {
			kept[name] = params.Get(name)
		}
	}

	if language := knownLanguage(params); language != "" {
		kept["lang"] = language
	}
	return kept
}

// headings returns the table's headings. On the list of queues, they are links that sort it.
func (p plainPage) headings(path string, params url.Values, translate func(string) string) (cells []cell) {
	for _, col := range p.columns {
		head := cell{Text: translate(col.label), Number: col.number}
		if col.sort != "" && path == "/queues" {
			query := url.Values{"sort": {col.sort}, "filter": {params.Get("filter")}}
			head.Link = plainLink(params, "queues", query)
		}
		cells = append(cells, head)
	}
	return cells
}

// tableRows converts the list in an API response to the cells of the table.
func (p plainPage) tableRows(response map[string]any) (table [][]cell) {
	rows, _ := response[p.rowsField].([]any)
	for _, item := range rows {
		object, _ := item.(map[string]any)

		var cells []cell
		for _, col := range p.columns {
			value, link := col.show(object)
			if link != "" {
				link += "&plain=1"
			}
			cells = append(cells, cell{Text: showControlChars(value), Link: link, Number: col.number})
		}
		table = append(table, cells)
	}
	return table
}

var plainTemplate = sync.OnceValue(func() *template.Template {
	return template.Must(template.ParseFS(files, "plain.html"))
})

// showControlChars replaces control and bidirectional characters, except tab and newline, with the same symbols as
// base.js.
func showControlChars(text string) string {
	var shown strings.Builder
	for _, char := range text {
		isControl := unicode.In(char, unicode.Cc, unicode.Zl, unicode.Zp, unicode.Bidi_Control)
		isTabOrNewline := char == '\t' || char == '\n'

		switch {
		case !isControl || isTabOrNewline:
			shown.WriteRune(char)
		case char < ' ':
			shown.WriteRune('␀' + char) // Unicode has a picture of each, such as ␍ for \r
		default:
			fmt.Fprintf(&shown, "‹%U›", char)
		}
	}
	return shown.String()
}

// texts returns the English and Japanese text for each key in texts.js.
var texts = sync.OnceValue(func() map[string][]string {
	// An entry is a line of the form 'KEY': ['ENGLISH', 'JAPANESE'],
	entryPattern := regexp.MustCompile(`(?m)^  '([^']+)': \['([^']+)', '([^']+)'\],$`)
	source := loadAssets().files["texts.js"].plain

	byKey := make(map[string][]string)
	for _, match := range entryPattern.FindAllSubmatch(source, -1) {
		key := string(match[1])
		byKey[key] = []string{string(match[2]), string(match[3])}
	}
	return byKey
})

// textsFor returns a function that translates a key of texts.js into the request's language, English or Japanese.
func textsFor(r *http.Request) func(key string) string {
	const english = 0 // the positions in an entry of texts.js
	const japanese = 1

	requested := cmp.Or(r.URL.Query().Get("lang"), r.Header.Get("Accept-Language"))
	language := english
	if strings.HasPrefix(requested, "ja") {
		language = japanese
	}

	return func(key string) string { return texts()[key][language] }
}
