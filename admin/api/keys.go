package api

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"

	"qserver/access"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/internal/value"
	"qserver/storage"
)

// withKey serves a request about the job whose key is in ?key=. It calls do in a new session, commits, and responds
// with do's result as JSON. If do returns storage.ErrNotFound, noun says what is missing, such as "waiting message".
func (r *request) withKey(noun string, do func(session *storage.Session, key string) (any, error)) error {
	// The key is in the query because a path cannot carry keys such as "..".
	query, err := r.parseQuery()
	if err != nil {
		return err
	}
	key, err := requiredName("key", query.Get("key"))
	if err != nil {
		return err
	}

	session := r.store.NewSession()
	defer session.Close()
	response, doErr := do(session, key)

	// Commit even if do has failed, because a response such as "not found" may rest on changes that are not durable
	// yet.
	if err := session.Commit(); err != nil {
		return err
	}

	if errors.Is(doErr, storage.ErrNotFound) {
		return notFound{fmt.Errorf("there is no %s with the key %q in queue %q", noun, key, r.scope.Name)}
	}
	if doErr != nil {
		return doErr
	}

	httpjson.Write(r.w, http.StatusOK, response)
	return nil
}

// showKeyedJob responds with the ID and state of the job whose key is in ?key=.
func showKeyedJob(r *request) error {
	return r.withKey("message", func(session *storage.Session, key string) (any, error) {
		info, err := session.KeyInfo([]byte(r.scope.Name), key)
		job := apitypes.KeyedJob{
			ID:         info.ID,
			State:      info.State.String(),
			Deliveries: info.Deliveries,
			Due:        info.Due.UTC(),
		}
		return job, err
	})
}

// cancelKeyedJob removes the waiting messages whose key is in ?key=, or with ?running=true also the reserved
// ones, and responds with their number.
func cancelKeyedJob(r *request) error {
	running, err := value.ParseBool(cmp.Or(r.URL.Query().Get("running"), "false"))
	if err != nil {
		return badRequest{fmt.Errorf("running: %w", err)}
	}

	noun, cancel := "waiting message", (*storage.Session).Cancel
	if running {
		noun, cancel = "waiting or running message", (*storage.Session).CancelLive
	}

	return r.withKey(noun, func(session *storage.Session, key string) (any, error) {
		count, err := cancel(session, []byte(r.scope.Name), key)
		r.auditEntry.Text = fmt.Sprintf("key %q, %d canceled", key, count)
		if running {
			r.auditEntry.Text += " (waiting or running)"
		}

		if count > 0 {
			err = afterChange(err)
		}
		return apitypes.Canceled{Canceled: count, Running: running}, err
	})
}

// cancelRunningJob removes the reserved message whose ID is in the path.
func cancelRunningJob(r *request) error {
	id, err := r.messageID()
	if err != nil {
		return err
	}
	r.auditEntry.Text = fmt.Sprintf("running message %d", id)

	session := r.store.NewSession()
	defer session.Close()
	cancelErr := session.CancelReserved([]byte(r.scope.Name), id)
	if err := session.Commit(); err != nil { // even "not found" may rest on a removal that is not durable yet
		return err
	}

	if errors.Is(cancelErr, storage.ErrNotFound) {
		return notFound{fmt.Errorf("message %d is not running in queue %q, so nothing was canceled", id, r.scope.Name)}
	}
	if cancelErr != nil {
		return cancelErr
	}

	httpjson.Write(r.w, http.StatusOK, apitypes.Canceled{Canceled: 1, Running: true})
	return nil
}

// replaceVersion enqueues put in place of the message with this version. That reads the message, so the sender must be
// allowed to see it. Without a job key it can remove any message, which needs the permission of a deletion.
func (r *request) replaceVersion(session *storage.Session, version string, put storage.PutRequest) (uint64, error) {
	needed := access.See
	if put.Key == "" {
		needed = access.Maintain
	}
	if err := r.checkPermission(needed, r.scope.Name); err != nil {
		return 0, err
	}

	id, err := session.ReplaceVersion([]byte(r.scope.Name), version, put)
	if errors.Is(err, storage.ErrVersionChanged) {
		return 0, conflict{err}
	}
	return id, err
}
