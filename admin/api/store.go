package api

import (
	"context"
	"iter"
	"time"

	"qserver/internal/apitypes"
	"qserver/jobs/attempts"
	"qserver/jobs/storewait"
	"qserver/storage"
	"qserver/storage/settings"
)

// Store is what the API needs from the storage. *storage.Store implements it and documents the methods.
type Store interface {
	Writable() error
	Master() string // the server that it replicates from, or ""
	Now() time.Time
	StalledRecently() bool
	Format() int
	Stats() storage.Stats
	NewSession() *storage.Session

	Queue(name []byte) (storage.QueueStats, bool)
	EachQueue(after string, use func(*storage.QueueStats) bool)
	QueueTimes(name []byte) (storage.QueueTimes, bool)
	PausedQueue(name []byte) (storage.QueueStats, bool)
	PausedPatterns() []storage.PausedPattern
	QuietRefusalsWithoutQueue() []storage.QuietRefusals
	Workers() ([]storage.Worker, []storage.Departure)
	StoreWaits() []storewait.Hint

	Message(name []byte, id uint64, most int) (storage.Message, error)
	MessageInGroup(name []byte, group string, id uint64, most int) (storage.Message, error)
	MessageGroups(name []byte, limit int) (groups []storage.MessageGroup, complete bool, err error)
	Messages(ctx context.Context, name []byte, state storage.MessageState, f storage.MessageFilter, after string, limit int) (storage.MessagePage, error)
	CountMessages(ctx context.Context, name []byte, state storage.MessageState, f storage.MessageFilter) (int64, error)
	SelectMessages(ctx context.Context, name []byte, state storage.MessageState, f storage.MessageFilter) (int64, string, error)
	PreviewMessages(ctx context.Context, name []byte, state storage.MessageState, f storage.MessageFilter, o storage.PreviewOptions) (storage.Preview, error)

	ErrorGroups(name []byte, each func(storage.ErrorGroup)) error
	RetryGroups(name []byte) (groups []storage.RetryGroup, complete bool)
	TracksAllRetries(name []byte) bool
	FailureGroups() []storage.FailureGroup

	Classes() *attempts.Classes
	CountClasses(ctx context.Context, name []byte, state storage.MessageState, f storage.MessageFilter, limit int64) (apitypes.Backlog, error)
	SelectClasses(ctx context.Context, name []byte, state storage.MessageState, f storage.MessageFilter) (int64, string, apitypes.Breakdown, error)
	ErrorClasses(ctx context.Context, name []byte, state storage.MessageState, limit int64) (map[uint64]apitypes.Breakdown, error)

	PurgeExpected(name []byte, expect int64) (storage.Purged, error)
	PurgeSelected(name []byte, token string) (storage.Purged, error)
	StartAction(context.Context, storage.ActionRequest) (storage.Action, error)
	Actions() []storage.Action
	ActionByID(id string) (storage.Action, bool)
	CancelAction(id string) error

	Batches() iter.Seq[storage.BatchInfo]
	BatchID(name storage.BatchName) (uint64, bool)
	BatchNameOf(id uint64) (storage.BatchName, bool)
	BatchUsageByQueue() map[string]*storage.BatchUsage

	Settings(settings.Scope) []storage.Setting
	SettingsFor(of settings.Scope) map[settings.Scope]settings.Values
	EachSettings() iter.Seq2[settings.Scope, settings.Values]
	ChangeSettings(of settings.Scope, change func(*settings.Values) error) error

	RecurringJobs() []storage.RecurringJob
	RecurringJobByName(name string) (storage.RecurringJob, bool)
	States(of []storage.MessageID) (map[storage.MessageID]storage.MessageState, error)
	SetRecurringJob(storage.RecurringJob) error
	PauseRecurringJob(name string, paused bool) error
	RunRecurringJob(name string) (id uint64, err error)
	RemoveRecurringJob(name string) error
}

// now returns the store's time. Compare the store's timestamps with it, because time.Now differs on a node with a wrong
// clock.
func (h *Handler) now() time.Time { return h.Store.Now() }
