package api

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"qserver/access"
	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/storage"
)

// batchNotFound returns the error for a batch that is not among the unfinished ones.
func batchNotFound(name storage.BatchName) error {
	return notFound{fmt.Errorf("there is no batch %q: it has finished, or was never opened", name.String())}
}

// batchReference formats name as QUEUE:NAME, or returns "" if it is zero.
func batchReference(name storage.BatchName) string {
	if name.Name == "" {
		return ""
	}
	return validUTF8(name.String())
}

// batchToJSON converts an unfinished batch, without its callback.
func (r *request) batchToJSON(info *storage.BatchInfo) apitypes.Batch {
	return apitypes.Batch{
		BatchStatus:  *storage.BatchStatusToJSON(&info.BatchStatus),
		Name:         info.Name,
		Queue:        validUTF8(info.Queue),
		QueueEscaped: escapeName(info.Queue),
		AgeMS:        max(0, r.handler.now().UnixMilli()-info.Opened),
		AbortsInMS:   info.AbortsIn.Milliseconds(),
		PendingIn:    r.pendingToJSON(info.PendingIn),
		Stopping:     info.Stopping,
		Refusal:      validUTF8(info.Refusal),
	}
}

// pendingToJSON lists the queues with the most pending members, among those that the sender may list.
func (r *request) pendingToJSON(counts map[string]int64) (list []apitypes.PendingMembers) {
	const maxQueues = 10
	mostFirst := func(a, b string) int { return cmp.Or(cmp.Compare(counts[b], counts[a]), cmp.Compare(a, b)) }

	for _, queue := range slices.SortedFunc(maps.Keys(counts), mostFirst) {
		if len(list) < maxQueues && r.mayListQueue(queue) {
			list = append(list, apitypes.PendingMembers{
				Queue: validUTF8(queue), QueueEscaped: escapeName(queue), Count: counts[queue],
			})
		}
	}
	return list
}

// listBatches responds with a page of the unfinished batches, oldest first. If the path names a queue, which need not
// exist, it lists only those whose callbacks go there.
func listBatches(r *request) error {
	query, limit, err := r.beginList()
	if err != nil {
		return err
	}
	after, err := strconv.ParseUint(cmp.Or(query.Get("after"), "0"), 10, 64)
	if err != nil {
		return storage.ErrBadPage
	}

	var page []apitypes.Batch
	nextURL := ""
	err = r.runThrottled(r.handler.scanThrottle, func() error {
		for info := range r.store.Batches() {
			inScope := r.scope.Name == "" || r.scope.Name == info.Queue
			if info.ID <= after || !inScope || !r.mayListQueue(info.Queue) {
				continue
			}
			if len(page) == limit {
				nextURL = r.nextPageURL(query, strconv.FormatUint(page[limit-1].ID, 10))
				break
			}

			row := r.batchToJSON(&info)
			if query.Get("callbacks") == "true" && r.user.Permissions.May(access.See, info.Queue) {
				row.Callback = &apitypes.Callback{Base64: nonNil(info.Body), Flags: info.Flags}
			}
			page = append(page, row)
		}
		return nil
	})
	if err != nil {
		return err
	}

	writeList(r.w, "batches", page, rowAsIs, nextURL)
	return nil
}

// showBatch responds with the batch named in the path.
func showBatch(r *request) error {
	return r.withBatch(func(_ *storage.Session, info *storage.BatchInfo) (any, error) {
		return r.batchToJSON(info), nil
	})
}

func closeBatch(r *request) error  { return r.changeBatch((*storage.Session).CloseBatch) }
func abortBatch(r *request) error  { return r.changeBatch((*storage.Session).AbortBatch) }
func deleteBatch(r *request) error { return r.changeBatch((*storage.Session).DeleteBatch) }

// cancelBatch cancels the batch named in the path. It fails with 403 if members remain in queues that the sender may not
// clear, although it has cleared the others.
func cancelBatch(r *request) error {
	return r.withBatchToChange(func(session *storage.Session, info *storage.BatchInfo) (any, error) {
		result, err := session.CancelBatch(info.BatchName, info.ID, r.user.Permissions.MayCancelMembers)
		if err == nil && len(result.Spared) > 0 {
			err = r.canceledInPart(result.Spared)
		}
		return apitypes.BatchCancellation{ID: info.ID, Pending: result.Pending}, err
	})
}

// canceledInPart returns the error that names the queues which a cancellation has spared.
func (r *request) canceledInPart(queues []string) error {
	const maxNames = 100
	list := strings.Join(queues[:min(len(queues), maxNames)], ", ")
	if len(queues) > maxNames {
		list += fmt.Sprintf(" and %d more", len(queues)-maxNames)
	}

	err := fmt.Errorf("batch canceled in part: user %s lacks the right put, take or maintain for the members in %s",
		r.user.Name, list)
	return partlyDenied{permissionDenied{err, access.Put.String()}}
}

// partlyDenied is the error of a request that has made the changes which its sender may make.
type partlyDenied struct{ error }

func (e partlyDenied) Unwrap() error { return e.error }

// changeBatch applies change to the batch named in the path, and responds with its ID.
func (r *request) changeBatch(change func(*storage.Session, storage.BatchName) error) error {
	return r.withBatchToChange(func(session *storage.Session, info *storage.BatchInfo) (any, error) {
		return map[string]uint64{"id": info.ID}, change(session, info.BatchName)
	})
}

// withBatchToChange is withBatch for a change. It checks the parameter id, and describes the batch for the audit log.
func (r *request) withBatchToChange(change func(*storage.Session, *storage.BatchInfo) (any, error)) error {
	r.auditEntry.Text = validUTF8(r.id)
	return r.withBatch(func(session *storage.Session, info *storage.BatchInfo) (any, error) {
		// A name can be reused while an operator reads a confirmation.
		if id := optionalParameter(r.URL.Query(), "id"); id != nil && *id != strconv.FormatUint(info.ID, 10) {
			return nil, conflict{fmt.Errorf("the batch with this name now has the ID %d, not %q", info.ID, *id)}
		}

		r.auditEntry.Text += fmt.Sprintf(" (ID %d), %d of %d pending", info.ID, info.Pending, info.Total)
		return change(session, info)
	})
}

// withBatch calls do in a new session for the batch named in the path, commits, and responds with do's result as JSON.
func (r *request) withBatch(do func(*storage.Session, *storage.BatchInfo) (any, error)) error {
	name, err := r.ownBatchName(r.id)
	if err != nil {
		return err
	}

	session := r.store.NewSession()
	defer session.Close()

	var response any
	info, err := session.Batch(name)
	if err == nil {
		response, err = do(session, &info)
	}

	// A refusal, too, may rest on changes that are not durable yet.
	if err := session.Commit(); err != nil {
		return err
	}
	if errors.Is(err, storage.ErrNotFound) {
		return batchNotFound(name)
	}
	if err != nil {
		return err
	}

	httpjson.Write(r.w, http.StatusOK, response)
	return nil
}

// ownBatchName validates the name of a batch whose callback goes to the queue in the path. It refuses a reference,
// because the sender's permission has been checked only for that queue.
func (r *request) ownBatchName(text string) (storage.BatchName, error) {
	name, err := storage.ParseBatchName(text, r.scope.Name)
	if err != nil {
		return name, badRequest{err}
	}
	if name.Name != text {
		return name, badRequest{fmt.Errorf("the batch name %q has a colon: give the name without its queue", text)}
	}
	return name, nil
}
