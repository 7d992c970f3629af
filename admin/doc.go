// Package admin serves the HTTP port: the dashboard, the JSON API, health checks, metrics, backups and Kyoto Tycoon's
// RPCs. The main types are Server and Store, which is what a Server needs from the storage. Start reading at server.go,
// and then follow a request through route.go.
//
// A Server listens before recovery has finished. Until Attach, /healthz returns 200, while /readyz and every endpoint
// that needs the store return 503.
//
//	s := &admin.Server{Version: "1.2.3", Log: log}
//	go s.Serve(ln)       // serves requests immediately
//	s.Attach(store)      // recovery has finished
//	s.Drain()            // /readyz reports "shutdown" from now on
//	s.Shutdown(ctx)      // no new requests; Serve returns http.ErrServerClosed
//	s.Close()            // closes connections and kills a running command; call it before closing the store
//
// # Request path
//
//	Server.checkEncryption   refuses plaintext from other machines, if the listener comes from OfferTLS
//	Server.guard             refuses requests for other hosts, and those of foreign web pages
//	Server.findEndpoint      looks up the request's row in the table of package admin/routes
//	Server.authenticate      identifies the sender, as the row requires
//	Server.serve             refuses a request without a row, forwards it to the leader, or checks the permission and calls the handler
//
// api/openapi.yaml is the OpenAPI spec, and docs/http.md is the reference manual.
//
// # Authentication
//
// If Server.Accounts or Server.Public is set, every client must authenticate, except on public routes such as the
// health checks. Otherwise only remote clients must. With Server.LoginToChange, local clients must also authenticate to
// make changes or read messages. On a server without accounts, Server.Insecure lets anyone read counts.
//
// The server's secret (Server.Authorize) grants full access, even without accounts. Kyoto Tycoon's clients cannot
// authenticate, so its read-only procedures are open to local clients.
//
// Three checks protect the server from other web pages in an operator's browser. The Host header must name loopback or
// one of Server.Hosts, which prevents DNS rebinding. Writes that a browser marks as cross-origin are refused. Finally,
// GET changes nothing, except for "clear", which Kyoto Tycoon's Python client sends that way. That request needs
// AllowFlushAll and must not appear to come from a browser.
//
// # Connections
//
// Above Server.MaxConns, each new connection evicts the one whose state has been unchanged the longest. Health checks
// therefore always get through, but a client may have to reopen its event stream.
package admin
