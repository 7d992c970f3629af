package api

import (
	_ "embed"
	"strings"

	"qserver/admin/routes"
	"qserver/storage/settings"
)

// Description is the OpenAPI 3.1 spec of the API.
//
//go:embed openapi.yaml
var Description []byte

// handlers serve the API rows of routes.Table. A handler without a row is unreachable.
var handlers = map[string]func(*request) error{
	"GET /openapi.yaml": serveOpenAPI,
	"GET /me":           showUser,
	"GET /summary":      showSummary,
	"GET /events":       streamEvents,

	"GET /queues":                           listQueues,
	"GET /queues/{name}":                    showQueue,
	"GET /queues/{name}/settings":           showSettings,
	"PATCH /queues/{name}/settings":         changeSettings,
	"POST /queues/{name}/pause":             pause,
	"POST /queues/{name}/resume":            resume,
	"GET /queues/{name}/messages":           listMessages,
	"POST /queues/{name}/messages":          enqueue,
	"GET /queues/{name}/count":              countMessages,
	"GET /queues/{name}/messages/{id}":      showMessage,
	"GET /queues/{name}/messages/{id}/body": showBody,
	"POST /queues/{name}/take":              reserve,
	"POST /queues/{name}/ack":               ack,
	"POST /queues/{name}/requeue":           requeue,
	"POST /queues/{name}/fail":              failJobs,
	"GET /queues/{name}/groups":             listMessageGroups,
	"POST /queues/{name}/import-check":      checkImport,
	"GET /queues/{name}/keys":               showKeyedJob,
	"DELETE /queues/{name}/keys":            cancelKeyedJob,
	"DELETE /queues/{name}/running/{id}":    cancelRunningJob,
	"GET /queues/{name}/backlog":            showBacklog,
	"GET /queues/{name}/classes":            listClasses,
	"GET /queues/{name}/errors":             listErrors,
	"GET /queues/{name}/retries":            listRetries,
	"GET /queues/{name}/failures":           listFailures,
	"POST /queues/{name}/actions":           startAction,
	"GET /queues/{name}/history":            showHistory,
	"GET /queues/{name}/times":              showTimes,
	"GET /queues/{name...}":                 showUnescapedQueue,
	"GET /patterns/{pattern}/settings":      showSettings,
	"PATCH /patterns/{pattern}/settings":    changeSettings,
	"POST /patterns/{pattern}/pause":        pause,
	"POST /patterns/{pattern}/resume":       resume,

	"GET /settings":        listSettings,
	"GET /search":          searchQueues,
	"GET /classes":         listClasses,
	"GET /job-log":         searchJobLog,
	"GET /errors":          listErrors,
	"GET /retries":         listRetries,
	"GET /failures":        listFailures,
	"GET /actions":         listActions,
	"GET /actions/{id}":    showAction,
	"DELETE /actions/{id}": stopAction,
	"GET /history":         showHistory,
	"GET /marks":           listMarks,
	"POST /marks":          addMark,
	"GET /workers":         listWorkers,
	"GET /connections":     listConnections,
	"GET /audit":           listChanges,

	"GET /batches":                               listBatches,
	"GET /queues/{name}/batches":                 listBatches,
	"GET /queues/{name}/batches/{batch}":         showBatch,
	"DELETE /queues/{name}/batches/{batch}":      deleteBatch,
	"POST /queues/{name}/batches/{batch}/close":  closeBatch,
	"POST /queues/{name}/batches/{batch}/abort":  abortBatch,
	"POST /queues/{name}/batches/{batch}/cancel": cancelBatch,

	"GET /cron":               listJobs,
	"GET /cron/{job}":         showJob,
	"PUT /cron/{job}":         putJob,
	"DELETE /cron/{job}":      removeJob,
	"POST /cron/{job}/run":    runJob,
	"POST /cron/{job}/pause":  pauseJob,
	"POST /cron/{job}/resume": resumeJob,
}

// handlerOf returns the function that serves a route, or nil if this package does not serve it.
func handlerOf(route routes.Route) func(*request) error {
	if route.Handler != routes.API {
		return nil
	}

	method := route.Methods[0]
	path := strings.TrimPrefix(route.Path, routes.APIPrefix)
	return handlers[method+" "+path]
}

// showUnescapedQueue serves /queues/a/b as /queues/a%2Fb. If there is no such queue, the path is more likely a mistyped
// endpoint.
func showUnescapedQueue(r *request) error {
	if _, ok := r.store.Queue([]byte(r.scope.Name)); !ok {
		writeNoRoute(r.w, routes.Find(r.Method, r.URL))
		return nil
	}
	return showQueue(r)
}

// names holds the values of a path's variables.
type names struct {
	scope settings.Scope // the queue or pattern
	id    string         // of a message, an action, a batch or a recurring job
}
