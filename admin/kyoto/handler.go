// Package kyoto serves Kyoto Tycoon's RPCs, so that its existing clients keep working. The main type is Handler. Start
// reading at Handler.ServeHTTP in procedures.go.
//
// A procedure's input is one map, merged from the query string and the body of a POST, which takes precedence. The body
// is application/x-www-form-urlencoded or text/tab-separated-values, whose columns may be encoded (colenc=B, Q or U).
// Any other body is ignored, or refused if it seems to hold parameters of a mutating procedure.
//
// The response is a TSV map, sorted by the bytes of the key column. It is unencoded if possible, and otherwise uses
// base64 or percent-encoding, whichever is estimated to be shorter. tsv.go has the codec.
//
// The reason phrase of a status that net/http does not know (450) is "status code 450", not Kyoto Tycoon's "Logical
// Inconsistency"; clients read the number. WAIT and SIGNAL, which make procedures wait for one another in Kyoto Tycoon,
// return 501.
package kyoto

import (
	"context"
	"log/slog"
	"net/http"
	"sync"
	"time"

	"qserver/storage"
)

// Store is what the procedures need from the storage. *storage.Store implements it and documents the methods.
type Store interface {
	Stats() storage.Stats
	PurgeAll() (int64, error)
	Sync() error
	Checkpoint(ctx context.Context) error
	SnapshotTo(ctx context.Context, path string) error
	LogFiles() []storage.LogFile
	RemoveLogs() (int, error)
}

// Traffic holds the counters of the memcached port since startup. Each total includes its misses.
type Traffic struct {
	Connections      int64 // open now
	ConnectionsTotal int64
	Busy             int64 // running commands, including blocked gets
	Sets             int64 // set, add, replace, cas
	SetMisses        int64 // sets that stored nothing
	Removes          int64
	RemoveMisses     int64
	Gets             int64
	GetMisses        int64
	Misc             int64 // all other commands
}

// Master describes the server that this one replicates from.
type Master struct {
	Host     string
	Port     int
	Position time.Time     // when the last applied record was written there
	Interval time.Duration // pause between two requests to the master
	Delay    time.Duration // how far behind this server is

	Connected bool   // this server is receiving its records
	LSN       uint64 // of its last durable record, as of the last contact
}

// Handler serves the procedures under routes.RPCPrefix. Create it with New. It is safe for concurrent use.
type Handler struct {
	Options
	done           chan struct{} // closed by Close: ends a running command
	closing        sync.Once
	commandSlot    chan struct{} // holds a token while /rpc/synchronize copies or runs a command
	largeBodySlots chan struct{} // holds a token for each call with a large body
}

// Options configures a Handler. Only Master may be nil.
type Options struct {
	Store       func() Store          // returns nil while the server recovers
	Recovering  func() string         // describes the progress of recovery
	Traffic     func() Traffic        // of the memcached port
	Connections func() int64          // of the HTTP port
	Master      func() (Master, bool) // false or nil: this server has no master
	FromBrowser func(*http.Request) bool
	Log         *slog.Logger
	Version     string    // digits, as in "1.2.3"
	Started     time.Time // of the process

	AllowClear     bool          // clear may purge all queues
	CmdDir         string        // directory of the programs that synchronize may run; empty: none
	SnapshotDir    string        // directory for such a program's snapshot; default: "backup" in the data directory
	CommandTimeout time.Duration // time limit for the snapshot and the program together; default: 10 minutes
	AnswerTimeout  time.Duration // the HTTP server's write timeout

	BackedUp func() // called when a program of synchronize has succeeded; may be nil
}

// New returns a Handler.
func New(opts Options) *Handler {
	return &Handler{
		Options:        opts,
		done:           make(chan struct{}),
		largeBodySlots: make(chan struct{}, largeSlots),
		commandSlot:    make(chan struct{}, 1), // one command at a time
	}
}

// Close kills any running command and waits for it to exit. The store may be closed afterwards. Close is idempotent.
func (h *Handler) Close() {
	h.closing.Do(func() {
		close(h.done)
		h.commandSlot <- struct{}{} // never released, so that no further command starts
	})
}
