// Package api serves the JSON API under /api/v1, which the dashboard, the qserver subcommands and users' own tools
// call. The main types are Handler, Store (what it needs from the storage) and Audit. Start reading at
// Handler.ServeHTTP and routes.go.
//
// openapi.yaml specifies each endpoint, and a test checks it against the handlers. Package admin/routes has the
// permission that each endpoint requires. Every request takes two steps:
//
//	Handler.ServeHTTP    finds the endpoint, checks the sender's permissions, and audits any change
//	endpoint function    parses the request (request.go), calls the store, and writes the response or returns an error
//
// Response fields end in their unit (age_ms, uptime_ms, bytes), or in _total for counters that only grow. Fields may be
// added, but are never renamed. Errors have the form {"error": "…", "code": "…", "applied": "…"}.
//
// Long lists are encoded row by row, so that a client that stops reading ties up little memory.
package api
