package admin

import (
	"cmp"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"qserver/admin/routes"
)

// isLocalRequest reports whether a request comes from a loopback address. Proxied requests do not count as local.
func isLocalRequest(r *http.Request) bool {
	remote, err := netip.ParseAddrPort(r.RemoteAddr)
	if err != nil {
		return false
	}

	isLoopback := remote.Addr().Unmap().IsLoopback()
	return isLoopback && !proxied(r)
}

// proxied reports whether a request shows signs of a proxy: a forwarding header, the address of another site, or
// HTTP/1.0, which nginx spoke before 1.29.7. If a proxy leaves no sign, its visitors cannot be told from local programs.
func proxied(r *http.Request) bool {
	for name := range r.Header {
		if isForwardingHeader(name) {
			return true
		}
	}
	if fromPublishedDashboard(r) || namesAnotherSite(r) {
		return true
	}

	if r.ProtoAtLeast(1, 1) {
		return false
	}

	// Kyoto Tycoon's clients may speak HTTP/1.0 too, and cannot log in. Their reads show only statistics, and a request
	// without a Host header is not from a proxy.
	if strings.HasPrefix(r.URL.Path, routes.RPCPrefix) {
		return r.Host != "" && routes.Find(r.Method, r.URL).Sensitive()
	}
	return true
}

// forwardingHeaderParts identify the families of headers in which proxies describe the original request, such as
// X-Forwarded-Proto and Cf-Connecting-Ip.
var forwardingHeaderParts = []string{
	"Forwarded", "X-Original-", "X-Envoy-", "-Scheme", "Real-Ip", "Client-Ip", "Connecting-Ip",
}

// isForwardingHeader reports whether proxies add the header with this canonical name.
func isForwardingHeader(name string) bool {
	isPartOfName := func(part string) bool { return strings.Contains(name, part) }
	return name == "Via" || slices.ContainsFunc(forwardingHeaderParts, isPartOfName)
}

// namesAnotherSite reports whether the Host header has both another name and another port than the one that the request
// has reached. Some proxies pass on the header that their visitor has sent.
func namesAnotherSite(r *http.Request) bool {
	reached, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	return ok && !isOwnMachine(r.Host) && !strings.HasSuffix(r.Host, ":"+strconv.Itoa(reached.Port))
}

// isOwnMachine reports whether a host, which may have a port, always means the machine that uses it.
func isOwnMachine(host string) bool {
	name := hostName(host)
	return allowedHost(name, nil) || strings.HasSuffix(name, ".localhost") || name == "0.0.0.0"
}

// fromPublishedDashboard reports whether a request comes from a page that the browser has not loaded from its own
// machine. A proxy may replace the Host header, but passes the page's address on.
func fromPublishedDashboard(r *http.Request) bool {
	pageAddress := cmp.Or(r.Header.Get("Referer"), r.Header.Get("Origin"))
	site := r.Header.Get("Sec-Fetch-Site")
	followsLink := site == "cross-site" || site == "same-site" // the page is then not this server's
	if pageAddress == "" || followsLink {
		return false
	}

	page, err := url.Parse(pageAddress)
	return err != nil || !isOwnMachine(page.Host)
}
