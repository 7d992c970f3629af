// Package remote sends requests to a server's HTTP port, for subcommands and for other servers.
//
// Start at Server, which selects a server and its credentials from flags, the environment or the user's saved servers.
// Ask exchanges JSON, and Open streams a response. Both return a server's error response as a RefusedError.
// If a Server lists several nodes, Server.tryNodes chooses among them. A command that works on queues may instead follow
// QSERVER_URL (application.go), whose prefix then applies to the names that the user types (prefix.go).
package remote
