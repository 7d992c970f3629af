package admin

import (
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"sync"
	"syscall"
	"time"

	"qserver/admin/journal"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/storage/datadir"
)

// backupRecord remembers when the last complete backup ended. A journal takes that time to the replicas. A file keeps
// it through a restart of a server that cannot write to the journal, such as a slave. It is safe for concurrent use.
type backupRecord struct {
	journal *journal.Journal
	path    string
	writing sync.Mutex
}

// backupStamp is the content of a backupRecord's file and journal entry.
type backupStamp struct {
	AtMS int64 `json:"at_ms"`
	// Order decides which stamp is the last. It equals AtMS, unless the previous stamp came from a clock that was ahead.
	Order int64 `json:"order"`
}

// entry encodes the stamp as a journal entry whose key sorts by b.Order.
func (b backupStamp) entry() journal.Entry {
	value, _ := json.Marshal(b) // numbers cannot fail
	return journal.Entry{Key: journal.Key(b.Order, value), Value: value}
}

// openBackupRecord loads the time of the last backup from the file at path, and adds it to the backups journal. It
// ignores a missing or corrupt file. If the file is unreadable, it returns the error with a usable record.
func openBackupRecord(backups *journal.Journal, path string) (*backupRecord, error) {
	const attempts = 3 // the file is read only once, at the start
	record := &backupRecord{journal: backups, path: path}

	text, err := os.ReadFile(path)
	for attempt := 1; attempt < attempts && errors.Is(err, syscall.EIO); attempt++ {
		text, err = os.ReadFile(path)
	}
	if errors.Is(err, os.ErrNotExist) {
		return record, nil
	}
	if err != nil {
		return record, err
	}

	var saved backupStamp
	if err := json.Unmarshal(text, &saved); err != nil {
		return record, nil
	}

	backups.Add(saved.entry())
	return record, nil
}

// last returns the stamp of the latest backup, or the zero stamp if there has been none.
func (b *backupRecord) last() (stamp backupStamp) {
	for _, entry := range b.journal.Entries() {
		_ = json.Unmarshal(entry.Value, &stamp) // an invalid entry stands for no backup
	}
	return stamp
}

// set records the time of a backup in the replicated journal and in the local file. Only writing the file can fail.
func (b *backupRecord) set(at time.Time) error {
	b.writing.Lock()
	defer b.writing.Unlock()

	// Sort after the previous backup, even if its time came from a clock that was ahead.
	order := max(at.UnixMilli(), b.last().Order+1)
	stamp := backupStamp{AtMS: at.UnixMilli(), Order: order}

	entry := stamp.entry()
	b.journal.Add(entry)
	return datadir.WriteFile(b.path, entry.Value)
}

// LastBackup returns when the last complete backup of this server, its master or its cluster ended. It returns the zero
// time if there has been none, before Attach, and without a DataDir.
func (s *Server) LastBackup() time.Time {
	backend := s.attached.Load()
	if backend == nil || backend.lastBackup == nil {
		return time.Time{}
	}

	stamp := backend.lastBackup.last()
	if stamp.AtMS <= 0 {
		return time.Time{}
	}
	return time.UnixMilli(stamp.AtMS)
}

// recordBackup notes that a backup has just been completed.
func (s *Server) recordBackup() {
	backend := s.attached.Load()
	if backend == nil || backend.lastBackup == nil {
		return
	}

	if err := backend.lastBackup.set(time.Now()); err != nil {
		s.log.Warn("the backup is complete, but a restart may forget its time", "error", err)
	}
}

// serveConfirmBackup records a backup that its client has saved.
func (s *Server) serveConfirmBackup(w http.ResponseWriter, r *http.Request) {
	if s.attached.Load() == nil {
		refuse(w, r, http.StatusServiceUnavailable, apitypes.CodeRecovering, s.recoveryProgress())
		return
	}

	s.recordBackup()
	httpjson.Write(w, http.StatusOK, struct{}{})
}
