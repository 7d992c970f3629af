package admin

import (
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"qserver/internal/routes"
)

// maxUnusedBody is how much is examined of a body that its endpoint does not read.
const maxUnusedBody = 16 << 10

// checkInput returns an error if an endpoint of the API would ignore a meaningful part of the request.
func checkInput(r *http.Request, route routes.Route) error {
	if !strings.HasPrefix(route.Path, routes.APIPrefix) {
		return nil
	}
	if err := route.CheckQuery(parseForm(r.URL.RawQuery)); err != nil {
		return err
	}
	if !route.Has(routes.Mutates) || route.TakesBody() || r.ContentLength == 0 {
		return nil
	}
	body, err := io.ReadAll(io.LimitReader(r.Body, maxUnusedBody+1))
	if err != nil {
		return fmt.Errorf("invalid body: %w", err)
	} else if len(body) > maxUnusedBody {
		return route.Ignores("the body")
	}
	r.Body = io.NopCloser(strings.NewReader(string(body))) // a follower forwards it
	names := maps.Keys(parseForm(string(body)))
	var fields map[string]json.RawMessage
	if json.Unmarshal(body, &fields) == nil {
		names = maps.Keys(fields)
	}
	for _, name := range slices.Sorted(names) {
		if routes.IsInstruction(name) {
			return route.Ignores("body field " + name)
		}
	}
	return nil
}

// parseForm is url.ParseQuery, except that it neither decodes values nor drops malformed ones.
func parseForm(form string) url.Values {
	values := url.Values{}
	for pair := range strings.SplitSeq(form, "&") {
		name, value, _ := strings.Cut(pair, "=")
		if name, _ = url.QueryUnescape(name); name != "" {
			values.Add(name, value)
		}
	}
	return values
}
