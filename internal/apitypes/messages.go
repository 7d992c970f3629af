package apitypes

import (
	"encoding/json"
	"time"
)

// Message describes a stored message. See schemas/Message in the OpenAPI spec.
type Message struct {
	ID         uint64      `json:"id"`
	State      string      `json:"state"`
	Priority   uint32      `json:"priority"`
	Flags      uint32      `json:"flags"`
	Deliveries uint32      `json:"deliveries"`
	Enqueued   time.Time   `json:"enqueued"`
	Due        time.Time   `json:"due,omitzero"`
	Expires    time.Time   `json:"expires,omitzero"`
	First      time.Time   `json:"first_delivery,omitzero"`
	Last       time.Time   `json:"last_delivery,omitzero"`
	Trace      string      `json:"trace,omitempty"`
	Group      string      `json:"group,omitempty"`
	GroupLimit string      `json:"group_limit,omitempty"` // the limit set on the message itself
	Key        string      `json:"key,omitempty"`
	LeaseMS    int64       `json:"lease_ms,omitempty"` // the lease set on the message itself
	Error      string      `json:"error,omitempty"`
	Died       time.Time   `json:"died,omitzero"`
	LastWorker string      `json:"last_worker,omitempty"`
	ReservedBy *WorkerInfo `json:"holder,omitempty"`
	Size       int         `json:"size"`
	Job        *Job        `json:"job,omitempty"`
	Match      *Match      `json:"match,omitempty"` // with a search or a text filter
	Preview    string      `json:"preview"`
	Body       string      `json:"body,omitempty"`
	Base64     []byte      `json:"body_base64"`

	DeleteAtExpiry bool `json:"delete_at_expiry,omitempty"` // its producer chose Expires, so it is not kept then

	Batch       string       `json:"batch,omitempty"`        // of a member, while the batch is unfinished
	BatchID     uint64       `json:"batch_id,omitempty"`     // of a member, even afterwards
	BatchResult *BatchStatus `json:"batch_result,omitempty"` // of a callback

	Version string `json:"version,omitempty"` // see NewMessage.Replaces; not in lists
	Literal bool   `json:"literal,omitempty"` // with Version: an edit of the body's text is what the job runs with

	Queue        string `json:"queue,omitempty"` // in a search of all queues
	QueueEscaped string `json:"queue_escaped,omitempty"`
}

// Match is where a search or a text filter found its text in a message.
type Match struct {
	Field string `json:"field,omitempty"`
	Text  string `json:"text"` // a short, printable excerpt
}

// WorkerInfo is the client that has reserved a message.
type WorkerInfo struct {
	Address string `json:"address"`
	User    string `json:"user,omitempty"`
	Name    string `json:"name,omitempty"`
	HeldMS  int64  `json:"held_ms"`
	LeaseMS int64  `json:"lease_ms,omitempty"`
	Receipt uint64 `json:"receipt"`
}

// NewMessage is a message that is to be enqueued.
type NewMessage struct {
	Body     *string `json:"body,omitempty"`
	Base64   []byte  `json:"body_base64"`
	Flags    uint32  `json:"flags,omitempty"`
	Priority *uint32 `json:"priority,omitempty"`
	Delay    string  `json:"delay,omitempty"`
	TTL      string  `json:"ttl,omitempty"`
	Lease    string  `json:"lease,omitempty"`
	Trace    string  `json:"trace,omitempty"`
	Dedup    string  `json:"dedup,omitempty"`

	Group      *string         `json:"group,omitempty"`
	GroupLimit json.RawMessage `json:"group_limit,omitempty"` // a number or a string, like a setting
	Key        *string         `json:"key,omitempty"`
	Unique     bool            `json:"unique,omitempty"` // if a message has this key, keep it instead of replacing it

	Callback *string `json:"callback,omitempty"` // opens a batch of this name, whose callback the message is
	Idle     string  `json:"idle,omitempty"`     // with Callback
	Join     *string `json:"join,omitempty"`     // the reference of a batch
	Retry    bool    `json:"retry,omitempty"`    // with Join: the message is the next attempt of a running member

	Imported *Imported `json:"imported,omitempty"`

	Replaces *string `json:"replaces,omitempty"` // the Message.Version of the message that this one replaces
}

// MaxItemSizeHeader states the server's -max-item-size, in bytes, in the response to a stream of messages.
const MaxItemSizeHeader = "Qserver-Max-Item-Size"

// Enqueued is the response to an enqueue.
type Enqueued struct {
	IDs []uint64 `json:"ids"`
}

// TakeRequest reserves messages.
type TakeRequest struct {
	Count  int    `json:"count,omitempty"`
	Lease  string `json:"lease"`
	Wait   string `json:"wait"`
	Worker string `json:"worker,omitempty"`
}

// AckRequest acknowledges reserved messages.
type AckRequest struct {
	Receipts []uint64 `json:"receipts"`
}

// Acked is the response to an AckRequest.
type Acked struct {
	Acked int `json:"acked"`
}

// RequeueRequest releases reserved messages without counting an attempt.
type RequeueRequest struct {
	Receipts []uint64 `json:"receipts"`
	Delay    string   `json:"delay,omitempty"`
	Position string   `json:"position,omitempty"`
}

// FailRequest reports that the jobs of reserved messages have failed.
type FailRequest struct {
	Receipts []uint64 `json:"receipts"`
	Error    string   `json:"error,omitempty"`
	Delay    string   `json:"delay,omitempty"`
	Position string   `json:"position,omitempty"`
	Ack      bool     `json:"ack,omitempty"` // the failure is handled elsewhere, so the messages are removed
}

// Failed is the response to a FailRequest.
type Failed struct {
	Failed int `json:"failed"`
}

// Requeued is the response to a RequeueRequest.
type Requeued struct {
	Requeued int `json:"requeued"`
}

// TakenMessage is a message that was reserved.
type TakenMessage struct {
	ID         uint64 `json:"id"`
	Receipt    uint64 `json:"receipt"`
	Flags      uint32 `json:"flags"`
	Deliveries uint32 `json:"deliveries"`
	AgeMS      int64  `json:"age_ms"`
	LeaseMS    int64  `json:"lease_ms"`
	Group      string `json:"group,omitempty"`
	GroupLimit string `json:"group_limit,omitempty"` // the limit in effect
	Key        string `json:"key,omitempty"`
	Size       int    `json:"size"`
	Body       string `json:"body,omitempty"`
	Base64     []byte `json:"body_base64"`

	Batch       string       `json:"batch,omitempty"` // as in Message
	BatchResult *BatchStatus `json:"batch_result,omitempty"`
}

// ErrorGroup counts the dead letters whose errors are the same apart from numbers, IDs and paths.
type ErrorGroup struct {
	Queue        string    `json:"queue"`
	QueueEscaped string    `json:"queue_escaped"`
	Error        string    `json:"error"`
	Count        int64     `json:"count"`
	First        time.Time `json:"first"` // when the first of them died
	Last         time.Time `json:"last"`
	Sample       uint64    `json:"sample"`          // id of one of them
	Class        string    `json:"class,omitempty"` // the most frequent job class
	Breakdown
}

// Waiting stands for the states ready and delayed together, in a count or a delete.
const Waiting = "waiting"

// Live stands for the states ready, delayed and reserved together, in a count, a delete or a change of the group limit.
const Live = "live"

// ActionRequest starts a bulk action on the messages in one state: all of them, those that match Filter, or those
// listed in IDs.
type ActionRequest struct {
	Do        string `json:"do"`
	State     string `json:"state,omitempty"`
	To        string `json:"to,omitempty"`         // the destination queue
	ToEscaped string `json:"to_escaped,omitempty"` // or its name percent-encoded
	Filter    struct {
		Error       *string `json:"error,omitempty"`           // dead letters with this error, as in ErrorGroup.Error
		Text        string  `json:"text,omitempty"`            // a part of the body, the error or the trace
		FailedUntil int64   `json:"failed_until_ms,omitempty"` // dead letters that died at or before this time
		Group       *string `json:"group,omitempty"`           // their message group
		Batch       *string `json:"batch,omitempty"`           // the reference or ID of their batch
		Class       *string `json:"class,omitempty"`           // their job class, exactly
		Search      *string `json:"search,omitempty"`          // whole words of the job
		IgnoreCase  bool    `json:"ignore_case,omitempty"`     // of Search
	} `json:"filter,omitzero"`
	IDs    []uint64 `json:"ids,omitempty"`
	Expect *int64   `json:"expect,omitempty"` // if a different number of messages match, nothing is done
	Rate   float64  `json:"rate,omitempty"`   // messages per second; 0 means unlimited
	Reason string   `json:"reason,omitempty"` // for the audit log

	Selection string `json:"selection,omitempty"` // from Count.Selection; limits the action to the messages that were counted

	IncludeExpired bool `json:"include_expired,omitempty"` // a redrive or move does not skip expired dead letters

	GroupLimit json.RawMessage `json:"group_limit,omitempty"` // the new one: a number or a string
}

// Action is an action's progress.
type Action struct {
	ID      string           `json:"id"`
	Queue   string           `json:"queue"`
	Escaped string           `json:"queue_escaped,omitempty"`
	Do      string           `json:"do"`
	State   string           `json:"state,omitempty"`
	Done    int64            `json:"done"`
	Left    int64            `json:"left"`
	Failed  int64            `json:"failed"`
	States  map[string]int64 `json:"states,omitempty"` // of a purge, or a delete of waiting messages
	Unread  *int64           `json:"unread,omitempty"` // as in Count
	Ended   bool             `json:"ended"`
	Error   string           `json:"error,omitempty"` // why it ended early
}

// RecurringJob enqueues a message on a schedule. The run times and results, from Next on, appear only in responses.
type RecurringJob struct {
	Name     string  `json:"name,omitempty"`
	Queue    string  `json:"queue,omitempty"`
	Escaped  string  `json:"queue_escaped,omitempty"` // the queue's name percent-encoded, so that it can contain any bytes
	Line     string  `json:"line"`
	Body     string  `json:"body,omitempty"`
	Base64   []byte  `json:"body_base64,omitzero"` // instead of Body, if that would be empty or not text
	Flags    uint32  `json:"flags"`
	Priority *uint32 `json:"priority"`         // nil: 1024, or the queue's setting
	TTLMS    int64   `json:"ttl_ms"`           // 0: none, or the queue's setting
	Missed   string  `json:"missed"`           // "once" or "skip"
	Paused   *bool   `json:"paused,omitempty"` // nil leaves it unchanged

	Next   time.Time `json:"next,omitzero"` // in the line's time zone
	Last   time.Time `json:"last,omitzero"`
	LastID uint64    `json:"last_id,omitempty"` // 0 if the last run enqueued no message
	Runs   []Run     `json:"runs,omitempty"`    // the last ones since the server's start, the oldest first

	Coming []time.Time `json:"coming,omitempty"` // the upcoming run times

	LegacyDays bool `json:"legacy_days,omitempty"` // see storage.RecurringJob
}

// Run is one time at which a recurring job was due.
type Run struct {
	At    time.Time `json:"at"`
	ID    uint64    `json:"id,omitempty"`
	State string    `json:"state"` // of its message: "ready", "delayed", "reserved", "dead", "done", or "skipped" if there is none
}
