package admin

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"

	"qserver/admin/routes"
)

// maxPeek is how much of a body peekFields examines.
const maxPeek = 16 << 10

// checkInput returns an error if an endpoint of the API would ignore a meaningful part of the request.
func checkInput(r *http.Request, route routes.Match) error {
	if !strings.HasPrefix(route.Path, routes.APIPrefix) {
		return nil
	}

	// The body is read only if a check needs it.
	bodyFields := sync.OnceValue(func() url.Values { return peekFields(r) })
	bodyField := func(name string) string { return bodyFields().Get(name) }

	query := parseForm(r.URL.RawQuery)
	if err := route.CheckQuery(query, bodyField); err != nil {
		return err
	}

	if route.Has(routes.Mutates) && !route.TakesBody() {
		return route.CheckUnusedBody(bodyFields(), query)
	}
	return nil
}

// peekFields returns the fields of a small JSON object or form in the body, so that the caller can refuse input that
// the endpoint would ignore. Both {"rate": 5} and rate=5 give the same result. The body can still be read afterwards.
func peekFields(r *http.Request) url.Values {
	if r.ContentLength == 0 {
		return nil
	}

	body, err := peekBody(r)
	if err != nil {
		return nil
	}

	if fields, err := parseJSONFields(body); err == nil {
		return fields
	}

	looksLikeJSON := bytes.HasPrefix(bytes.TrimSpace(body), []byte("{"))
	if looksLikeJSON {
		return nil // truncated JSON, or NDJSON
	}
	return parseForm(string(body))
}

// peekBody returns up to maxPeek bytes of the body, and puts them back for the next reader.
func peekBody(r *http.Request) ([]byte, error) {
	peeked, err := io.ReadAll(io.LimitReader(r.Body, maxPeek))
	if err != nil {
		return nil, err
	}

	type readCloser struct {
		io.Reader
		io.Closer
	}
	wholeBody := io.MultiReader(bytes.NewReader(peeked), r.Body)
	r.Body = readCloser{Reader: wholeBody, Closer: r.Body}
	return peeked, nil
}

// parseJSONFields returns the fields of a JSON object as text.
func parseJSONFields(body []byte) (url.Values, error) {
	var object map[string]json.RawMessage
	if err := json.Unmarshal(body, &object); err != nil {
		return nil, err
	}

	fields := url.Values{}
	for name, raw := range object {
		var text string
		if err := json.Unmarshal(raw, &text); err != nil {
			text = string(raw) // not a JSON string
		}
		fields.Set(name, text)
	}
	return fields, nil
}

// parseForm parses a URL-encoded form, such as "a=1&b=2". Unlike url.ParseQuery, it keeps malformed values as they are.
func parseForm(form string) url.Values {
	values := url.Values{}
	for pair := range strings.SplitSeq(form, "&") {
		name, value, _ := strings.Cut(pair, "=")
		if decoded, err := url.QueryUnescape(value); err == nil {
			value = decoded
		}

		name, _ = url.QueryUnescape(name) // "" if malformed
		if name != "" {
			values.Add(name, value)
		}
	}
	return values
}
