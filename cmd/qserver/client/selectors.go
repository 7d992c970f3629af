package client

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/jobs/jobinfo"
)

// registerJobFlags registers -class, -search and -ignore-case, which match a job as listings display it.
func (b *bulkRequest) registerJobFlags(flags *cli.Flags) {
	flags.Func("class", "NAME", "", "only jobs of exactly this class, as listed; put it in single quotes",
		listedNameFlag(&b.Filter.Class))
	b.registerSearchFlags(flags, "only jobs whose class, job ID or arguments have TEXT as whole words")
}

// registerSearchFlags registers -search, with the given description, and -ignore-case.
func (b *bulkRequest) registerSearchFlags(flags *cli.Flags, description string) {
	flags.Func("search", "TEXT", "", description, listedTextFlag(&b.Filter.Search))
	flags.BoolVar(&b.Filter.IgnoreCase, "ignore-case", "make -search ignore the difference between upper and lower case")
}

// registerErrorFlag registers -error, which accepts a row of the command listedBy. noun names what that lists.
func (b *bulkRequest) registerErrorFlag(flags *cli.Flags, noun, listedBy string) {
	description := "only " + noun + " with this complete error, as sent by the worker or listed by qserver " + listedBy +
		", where a [CLASS] before it also selects that job class"
	flags.Func("error", "TEXT", "", description, func(text string) error {
		b.Filter.Error = &text
		return nil
	})
}

func (b *bulkRequest) registerGroupFlag(flags *cli.Flags) {
	flags.Func("group", "NAME", "", "only messages of this message group", nameFlag(&b.Filter.Group))
}

func (b *bulkRequest) registerIDFlag(flags *cli.Flags) {
	flags.Func("id", "ID,ID…", "", "only these messages", messageIDsFlag(&b.IDs))
}

const filterDescription = "only messages whose body, error or trace contains TEXT"

// search returns the matcher for -search and -ignore-case. b.Filter.Search must not be nil.
func (b *bulkRequest) search() jobinfo.Search {
	search := jobinfo.NewSearch(*b.Filter.Search)
	if b.Filter.IgnoreCase {
		return search.IgnoringCase()
	}
	return search
}

var errCaseWithoutSearch = cli.UsageError("-ignore-case applies only to -search: add -search TEXT, or omit it")

// listedTextFlag returns a flag parser for text that the user may have copied from a listing. It rejects a repeated
// flag, invalid UTF-8 and an empty value, which may be a script's unset variable.
func listedTextFlag(to **string) func(string) error {
	return func(text string) error {
		switch {
		case *to != nil:
			return errors.New("the flag can be given only once")
		case jobinfo.NewSearch(text).Text() == "":
			return errors.New("the text is empty; to select everything, omit the flag")
		case !utf8.ValidString(text):
			return errors.New(`not valid UTF-8; type it as it is listed, with escapes such as \xff`)
		}

		*to = &text
		return nil
	}
}

// listedNameFlag is listedTextFlag for a job class or an error, in which cli.EscapedQuote stands for a single quote.
func listedNameFlag(to **string) func(string) error {
	set := listedTextFlag(to)
	return func(text string) error { return set(cli.UnescapeQuotes(text)) }
}

// hasJobFilter reports whether -class, -search or -ignore-case was given.
func (b *bulkRequest) hasJobFilter() bool {
	return b.Filter.Class != nil || b.Filter.Search != nil || b.Filter.IgnoreCase
}

// hasPerMessageFilter reports whether b has a filter that applies only to individual messages, and not to a list that
// groups them by error. This is true of every filter except -class.
func (b *bulkRequest) hasPerMessageFilter() bool {
	filter := b.Filter
	searches := filter.Search != nil || filter.IgnoreCase
	byContent := filter.Error != nil || filter.Text != ""
	byGroupOrID := filter.Group != nil || b.IDs != nil
	return searches || byContent || byGroupOrID || filter.Batch != nil
}

// query returns the selectors of b as the URL parameters of a list or count request.
func (b *bulkRequest) query() url.Values {
	query := url.Values{}
	filters := map[string]*string{
		"error":  b.Filter.Error,
		"group":  b.Filter.Group,
		"batch":  b.Filter.Batch,
		"class":  b.Filter.Class,
		"search": b.Filter.Search,
	}
	for name, text := range filters {
		if text != nil {
			query.Set(name, *text)
		}
	}

	if b.Filter.IgnoreCase {
		query.Set("ignore_case", "true")
	}
	if b.Filter.Text != "" {
		query.Set("filter", b.Filter.Text)
	}
	if b.State != "" {
		query.Set("state", b.State)
	}

	var ids []string
	for _, id := range b.IDs {
		ids = append(ids, strconv.FormatUint(id, 10))
	}
	if len(ids) > 0 {
		query.Set("id", strings.Join(ids, ","))
	}
	return query
}

// checkJobSelectors returns a usage error if an action cannot apply -class, -search or -ignore-case.
func (b *bulkRequest) checkJobSelectors() error {
	if b.hasJobFilter() && b.IDs != nil {
		return cli.UsageError("-id cannot be combined with -class or -search: omit one of them")
	}
	return b.checkIgnoreCase()
}

// checkIgnoreCase returns a usage error for -ignore-case without -search.
func (b *bulkRequest) checkIgnoreCase() error {
	if b.Filter.IgnoreCase && b.Filter.Search == nil {
		return errCaseWithoutSearch
	}
	return nil
}

// errorEndpoints maps a message state to the endpoint that lists its errors.
var errorEndpoints = map[string]string{"dead": "errors", apitypes.Retrying: "retries"}

// resolveErrorFilter lets the user paste a row of qserver dead or qserver retries into -error. Such a row, as in
// "[SendInvoice] Timeout", may have a job class and escapes that the stored error lacks, and the shell may have
// removed its quotes. resolveErrorFilter requests the same listing, finds the row, and sets b.Filter to its error and
// job class. If an error has exactly the given text, or no row matches, the filter is unchanged.
func (b *bulkRequest) resolveErrorFilter(ctx context.Context, server *remote.Server, queue string) error {
	endpoint, hasListing := errorEndpoints[b.State]
	if b.Filter.Error == nil || *b.Filter.Error == "" || !hasListing {
		return nil
	}

	pasted := *b.Filter.Error
	groups, err := fetchListedErrors(ctx, server, endpoint, queue)
	if err != nil {
		return err
	}

	isExact := slices.ContainsFunc(groups, func(group apitypes.ErrorGroup) bool { return group.Error == pasted })
	if isExact {
		return checkQuotesWereNotLost(groups, pasted)
	}

	class, message, found := findListedError(groups, pasted)
	if !found {
		return nil
	}

	b.Filter.Error = &message
	return b.requireListedClass(class)
}

// checkQuotesWereNotLost fails if pasted, which is one listed error, is also what the shell makes of another.
func checkQuotesWereNotLost(groups []apitypes.ErrorGroup, pasted string) error {
	for _, group := range groups {
		listed := cli.Selector(group.Error)
		if listed != pasted && strings.ReplaceAll(listed, "'", "") == pasted {
			return cli.UsageError("-error fits two errors that differ only in quotes: write each quote as %s to select "+
				"the one that has them, or use -filter for the other", cli.EscapedQuote)
		}
	}
	return nil
}

// fetchListedErrors returns the errors that endpoint lists for a queue, or none if the user may not see them.
func fetchListedErrors(
	ctx context.Context, server *remote.Server, endpoint, queue string,
) ([]apitypes.ErrorGroup, error) {
	query := errorQuery{endpoint: endpoint, queues: []string{queue}}
	list, err := fetchErrorGroups(ctx, server, query, io.Discard)
	if refusedWith(err, http.StatusForbidden) {
		// A user who may change messages but not list them has no listing to copy from.
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	return remote.Decode[apitypes.ErrorGroup](list.rows)
}

// requireListedClass narrows b to the job class of a pasted error, if it has one, and fails if -class contradicts it.
func (b *bulkRequest) requireListedClass(class string) error {
	if class == "" {
		return nil
	}

	if b.Filter.Class == nil {
		b.Filter.Class = &class
	} else if *b.Filter.Class != class {
		return cli.UsageError("-error names the job class %s, but -class names another", cli.Printable(class))
	}
	return nil
}

// findListedError searches groups for the error that a listing shows as label, such as "[SendInvoice] Timeout". It
// returns that error's job class, which may be "", and its message.
func findListedError(groups []apitypes.ErrorGroup, label string) (class, message string, found bool) {
	wanted := cli.UnescapeQuotes(cli.Printable(label))

	// A row that matches with its quotes takes precedence over one from which the shell may have removed them.
	for _, quote := range []string{"'", ""} {
		for _, group := range groups {
			// Try each label that a listing can show: with one of the row's job classes, or with none.
			candidates := append(group.Classes, apitypes.ClassCount{Class: group.Class}, apitypes.ClassCount{})
			for _, candidate := range candidates {
				listed := cli.UnescapeQuotes(errorLabel(candidate.Class, group.Error))
				if strings.ReplaceAll(listed, "'", quote) == wanted {
					return candidate.Class, group.Error, true
				}
			}
		}
	}
	return "", "", false
}

// writeSelected prints the messages of a queue that match b's filters, and returns how many it printed. It stops after
// limit messages, unless that is 0.
func (b *bulkRequest) writeSelected(
	ctx context.Context, server *remote.Server, queue string, limit int, asJSON bool, stdout, stderr io.Writer,
) (int, error) {
	if err := b.checkIgnoreCase(); err != nil {
		return 0, err
	}

	// If -error was pasted from a listing, convert it to the text that the server stores.
	if err := b.resolveErrorFilter(ctx, server, queue); err != nil {
		return 0, err
	}
	if err := b.resolveBatchFilter(ctx, server, queue, io.Discard); err != nil {
		return 0, err
	}

	total := 0
	for _, query := range splitByIDs(b.query()) {
		written, err := writeMessages(ctx, server, queue, query, max(limit-total, allRows), asJSON, stdout, stderr)
		total += written
		if err != nil || (limit != allRows && total == limit) {
			return total, err
		}
	}
	return total, nil
}
