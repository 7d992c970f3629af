package api

import (
	"errors"
	"fmt"
	"net/http"
	"time"

	"qserver/internal/apitypes"
	"qserver/storage"
)

// checkImport responds with which of the listed messages from a backup the queue lacks.
func checkImport(r *request) error {
	if err := r.scope.Check(); err != nil {
		return err
	}

	const maxCandidateJSON = 2 << 10 // with every byte of its group and key escaped
	var body apitypes.ImportCheck
	if err := r.readJSON(apitypes.MaxImportCandidates*maxCandidateJSON, &body); err != nil {
		return err
	}
	if len(body.Messages) > apitypes.MaxImportCandidates {
		return badRequest{fmt.Errorf("a request may have at most %d messages", apitypes.MaxImportCandidates)}
	}

	session := r.store.NewSession()
	defer session.Close()

	var checked apitypes.ImportChecked
	err := r.runThrottled(r.handler.searchThrottle, func() (err error) {
		checked.Results, err = session.CheckImport(r.Context(), []byte(r.scope.Name), body.Messages)
		return err
	})
	if err != nil {
		return err
	}
	if err := session.Commit(); err != nil {
		return err
	}

	WriteJSON(r.w, http.StatusOK, checked)
	return nil
}

// copyImported validates m.Imported, and copies it to put in place of the queue's defaults.
func (m *newMessage) copyImported(put *storage.PutRequest, now time.Time) error {
	if m.Delay != "" || m.TTL != "" || m.Trace != "" {
		return badRequest{errors.New("imported replaces delay, ttl and trace: omit them")}
	}

	imported := m.Imported
	latest := now.Add(2 * hundredYears).UnixMilli()
	if min(imported.DueMS, imported.ExpiresMS) < 0 || imported.DueMS > latest {
		return badRequest{errors.New("due_ms and expires_ms must be Unix times in milliseconds")}
	}

	put.Unset = 0
	put.DedupWindow = apitypes.ImportWindow
	put.Trace = imported.Trace
	put.DueMS = imported.DueMS
	if imported.ExpiresMS != 0 {
		put.Expire = time.UnixMilli(min(imported.ExpiresMS, latest))
	}
	return nil
}
