package routes

import (
	"net/http"

	"qserver/access"
)

var (
	get       = []string{http.MethodGet, http.MethodHead}
	getOrPost = []string{http.MethodGet, http.MethodHead, http.MethodPost}
	post      = []string{http.MethodPost}
	put       = []string{http.MethodPut}
	patch     = []string{http.MethodPatch}
	remove    = []string{http.MethodDelete}
)

// Table lists every endpoint of the HTTP port. The first matching row applies.
var Table = []Route{
	{get, "/healthz", Health, 0, Public, ""},
	{get, "/readyz", Ready, 0, Public, ""},
	{get, "/metrics", Metrics, access.Count, MayShowErrors, ""},
	{get, "/api/v1/status", Status, access.Count, 0, ""},
	{getOrPost, "/debug/pprof/symbol", Pprof, access.Manage, 0, ""},
	{get, "/debug/pprof/{profile}", Pprof, access.Manage, 0, ""},

	// The dashboard's pages contain no data. Their JSON and no-JavaScript forms are subject to the API row that supplies the data.
	{get, "/", Dashboard, 0, Public, ""},
	{get, "/queues", Dashboard, 0, Public, ""},
	{get, "/queue", Dashboard, 0, Public, ""},
	{get, "/message", Dashboard, 0, Public, ""},
	{get, "/classes", Dashboard, 0, Public, ""},
	{get, "/class", Dashboard, 0, Public, ""},
	{get, "/search", Dashboard, 0, Public, ""},
	{get, "/job-log", Dashboard, 0, Public, ""},
	{get, "/retries", Dashboard, 0, Public, ""},
	{get, "/failures", Dashboard, 0, Public, ""},
	{get, "/dead", Dashboard, 0, Public, ""},
	{get, "/batches", Dashboard, 0, Public, ""},
	{get, "/recurring", Dashboard, 0, Public, ""},
	{get, "/workers", Dashboard, 0, Public, ""},
	{get, "/servers", Dashboard, 0, Public, ""},
	{get, "/log", Dashboard, 0, Public, ""},
	{get, "/static/{file...}", Dashboard, 0, Public, ""},
	{getOrPost, "/login", Dashboard, 0, Public, ""},
	{getOrPost, "/logout", Dashboard, 0, Public, ""},

	// The manual contains no data either, and is needed most when logins or the leader fail.
	{get, "/docs", Manual, 0, Public, ""},
	{get, "/docs/{page...}", Manual, 0, Public, ""},

	{getOrPost, "/rpc/void", RPC, access.Count, OpenLocally, ""},
	{getOrPost, "/rpc/echo", RPC, access.Count, OpenLocally, ""},
	{getOrPost, "/rpc/report", RPC, access.Count, OpenLocally, ""},
	{getOrPost, "/rpc/status", RPC, access.Count, OpenLocally | Leader, ""},
	{getOrPost, "/rpc/ulog_list", RPC, access.Count, OpenLocally, ""},
	{post, "/rpc/ulog_remove", RPC, access.Manage, Mutates, "ulog_remove"},
	{post, "/rpc/synchronize", RPC, access.Manage, Mutates, "synchronize"},
	{[]string{http.MethodGet, http.MethodPost}, "/rpc/clear", RPC, access.Manage, Mutates | Leader, "clear"}, // the Python client uses GET

	// Replication and cluster. The cluster's handlers pass changes to the leader themselves.
	{post, "/replication/v1/stream", Mounted, 0, ShowsMessages | SecretOnly, ""},
	{post, "/replication/v1/rival", Mounted, 0, SecretOnly, ""},
	{post, "/journal/v1/entries", Journal, 0, Mutates | SecretOnly, ""},
	{get, "/api/v1/replication/sums", Mounted, 0, SecretOnly, ""},
	{get, "/api/v1/replication", Mounted, access.Count, 0, ""},
	{post, "/api/v1/promote", Mounted, access.Manage, Mutates | NeverAnonymous, "promote"},
	{post, "/api/v1/follow", Mounted, access.Manage, Mutates | NeverAnonymous, "follow"},
	{get, "/api/v1/cluster", Mounted, access.Count, 0, ""},
	{post, "/api/v1/cluster/members", Mounted, access.Manage, Mutates | NeverAnonymous, "change members"},
	{remove, "/api/v1/cluster/members", Mounted, access.Manage, Mutates | NeverAnonymous, "change members"},
	{post, "/api/v1/cluster/leader", Mounted, access.Manage, Mutates | NeverAnonymous, "change leader"},

	{get, "/api/v1/openapi.yaml", API, 0, 0, ""},
	{get, "/api/v1/me", API, 0, 0, ""},
	{get, "/api/v1/summary", API, access.Count, MayShowErrors | Leader, ""},
	{get, "/api/v1/events", API, access.Count, ShowsMessages | Leader, ""},

	{get, "/api/v1/queues", API, access.Count, Leader, ""},
	{get, "/api/v1/queues/{name}", API, access.Count, Leader, ""},
	{get, "/api/v1/queues/{name}/settings", API, access.Count, Leader, ""},
	{patch, "/api/v1/queues/{name}/settings", API, access.Maintain, Mutates | Leader, "set"},
	{post, "/api/v1/queues/{name}/pause", API, access.Maintain, Mutates | Leader, "pause"},
	{post, "/api/v1/queues/{name}/resume", API, access.Maintain, Mutates | Leader, "resume"},
	{get, "/api/v1/queues/{name}/messages", API, access.See, ShowsMessages | Leader, ""},
	{post, "/api/v1/queues/{name}/messages", API, access.Put, Mutates | Leader, ""},
	{post, "/api/v1/queues/{name}/import-check", API, access.Put, Mutates | Leader, ""}, // refused wherever an enqueue is
	{get, "/api/v1/queues/{name}/count", API, access.Count, ShowsMessages | Leader, ""},
	{get, "/api/v1/queues/{name}/messages/{id}", API, access.See, ShowsMessages | Leader, ""},
	{get, "/api/v1/queues/{name}/messages/{id}/body", API, access.See, ShowsMessages | Leader, ""},
	{post, "/api/v1/queues/{name}/take", API, access.Take, Mutates | ShowsMessages | Leader, ""},
	{post, "/api/v1/queues/{name}/ack", API, access.Take, Mutates | Leader, ""},
	{post, "/api/v1/queues/{name}/requeue", API, access.Take, Mutates | Leader, ""},
	{post, "/api/v1/queues/{name}/fail", API, access.Take, Mutates | Leader, ""},
	{get, "/api/v1/queues/{name}/groups", API, access.See, ShowsMessages | Leader, ""},
	{get, "/api/v1/queues/{name}/keys", API, access.See, ShowsMessages | Leader, ""},
	{remove, "/api/v1/queues/{name}/keys", API, access.Put, Mutates | Leader, "cancel"},
	{remove, "/api/v1/queues/{name}/running/{id}", API, access.Maintain, Mutates | Leader, "cancel"},
	{get, "/api/v1/queues/{name}/retries", API, access.See, ShowsMessages | Leader, ""},
	{get, "/api/v1/queues/{name}/failures", API, access.See, ShowsMessages | Leader, ""},
	{get, "/api/v1/queues/{name}/errors", API, access.See, ShowsMessages | Leader, ""},
	{get, "/api/v1/queues/{name}/backlog", API, access.See, ShowsMessages | Leader, ""},
	{get, "/api/v1/queues/{name}/classes", API, access.See, ShowsMessages | Leader, ""},
	{post, "/api/v1/queues/{name}/actions", API, access.Maintain, Mutates | Leader, "act"},
	{get, "/api/v1/queues/{name}/batches", API, access.Count, ShowsMessages | Leader, ""},
	{get, "/api/v1/queues/{name}/batches/{batch}", API, access.Put, ShowsMessages | Leader, ""},
	{remove, "/api/v1/queues/{name}/batches/{batch}", API, access.Maintain, Mutates | Leader, "batch delete"},
	{post, "/api/v1/queues/{name}/batches/{batch}/close", API, access.Put, Mutates | Leader, "batch close"},
	{post, "/api/v1/queues/{name}/batches/{batch}/abort", API, access.Put, Mutates | Leader, "batch abort"},
	{post, "/api/v1/queues/{name}/batches/{batch}/cancel", API, access.Put, Mutates | Leader, "batch cancel"},
	{get, "/api/v1/queues/{name}/history", API, access.Count, Leader, ""},
	{get, "/api/v1/queues/{name}/times", API, access.Count, Leader, ""},
	{get, "/api/v1/queues/{name...}", API, access.Count, Leader, ""}, // a name with unescaped slashes
	{get, "/api/v1/patterns/{pattern}/settings", API, access.Count, Leader, ""},
	{patch, "/api/v1/patterns/{pattern}/settings", API, access.Maintain, Mutates | Leader, "set"},
	{post, "/api/v1/patterns/{pattern}/pause", API, access.Maintain, Mutates | Leader, "pause"},
	{post, "/api/v1/patterns/{pattern}/resume", API, access.Maintain, Mutates | Leader, "resume"},

	{get, "/api/v1/settings", API, access.Count, Leader, ""},
	{get, "/api/v1/retries", API, access.See, ShowsMessages | Leader, ""},
	{get, "/api/v1/failures", API, access.See, ShowsMessages | Leader, ""},
	{get, "/api/v1/errors", API, access.See, ShowsMessages | Leader, ""},
	{get, "/api/v1/search", API, access.See, ShowsMessages | Leader, ""},
	{get, "/api/v1/classes", API, access.See, ShowsMessages | Leader, ""},
	{get, "/api/v1/job-log", API, access.See, ShowsMessages, ""}, // any node asks the others, so it works without a leader
	{get, "/api/v1/batches", API, access.Count, ShowsMessages | Leader, ""},
	{get, "/api/v1/actions", API, access.Count, Leader, ""},
	{get, "/api/v1/actions/{id}", API, access.Count, Leader, ""},
	{remove, "/api/v1/actions/{id}", API, access.Maintain, Mutates | Leader, "stop"},
	{get, "/api/v1/history", API, access.Count, Leader, ""},
	{get, "/api/v1/marks", API, access.Count, Leader, ""},
	{post, "/api/v1/marks", API, access.Put, Mutates | Leader, "mark"},
	{get, "/api/v1/workers", API, access.Count, MayShowErrors | Leader, ""},
	{get, "/api/v1/connections", API, access.Count, Leader, ""},
	{post, "/api/v1/backup", Backup, access.Manage, ShowsMessages | Leader, "backup"},
	{post, "/api/v1/backup/confirm", ConfirmBackup, access.Manage, Mutates | Leader, ""},
	{get, "/api/v1/logins", Mounted, access.Manage, ShowsMessages, ""}, // any node asks the others
	{get, "/api/v1/audit", API, access.Manage, ShowsMessages | Leader, ""},

	{get, "/api/v1/cron", API, access.See, ShowsMessages | Leader, ""},
	{get, "/api/v1/cron/{job}", API, access.See, ShowsMessages | Leader, ""},
	{put, "/api/v1/cron/{job}", API, access.Maintain, Mutates | Leader, "cron set"},
	{remove, "/api/v1/cron/{job}", API, access.Maintain, Mutates | Leader, "cron remove"},
	{post, "/api/v1/cron/{job}/run", API, access.Maintain, Mutates | Leader, "cron run"},
	{post, "/api/v1/cron/{job}/pause", API, access.Maintain, Mutates | Leader, "cron pause"},
	{post, "/api/v1/cron/{job}/resume", API, access.Maintain, Mutates | Leader, "cron resume"},
}
