package api

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"

	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
	"qserver/internal/value"
	"qserver/storage"
	"qserver/storage/settings"
)

// listMessageGroups responds with a queue's message groups and their counts. If a group waits for the retry of a failed
// job, its row describes that retry.
func listMessageGroups(r *request) error {
	if err := r.checkQueueExists(); err != nil {
		return err
	}
	_, limit, err := r.beginList()
	if err != nil {
		return err
	}

	groups, complete, err := r.readMessageGroups(limit)
	if err != nil {
		return err
	}

	list := apitypes.MessageGroups{Groups: []apitypes.MessageGroup{}, Complete: complete}
	for _, group := range groups {
		list.Groups = append(list.Groups, messageGroupToJSON(group))
	}

	httpjson.Write(r.w, http.StatusOK, list)
	return nil
}

// readMessageGroups returns up to limit message groups of the queue in the path, and whether those are all.
func (r *request) readMessageGroups(limit int) (groups []storage.MessageGroup, complete bool, err error) {
	err = r.runThrottled(r.handler.readThrottle, func() (err error) {
		groups, complete, err = r.store.MessageGroups([]byte(r.scope.Name), limit)
		return err
	})
	if errors.Is(err, storage.ErrNotFound) {
		return groups, true, nil // a queue that is not in the store has no groups
	}
	return groups, complete, err
}

func messageGroupToJSON(group storage.MessageGroup) apitypes.MessageGroup {
	row := apitypes.MessageGroup{
		Group:      validUTF8(group.Name),
		GroupLimit: group.Limit.String(),
		Ready:      group.Ready,
		Partial:    group.Partial,
		Reserved:   group.Reserved,
		Full:       group.Full,
		Resting:    group.Resting,
	}

	if retry := group.HeldBy; retry != nil { // the group waits for this job to run again
		row.HeldBy = &apitypes.Hold{
			ID:         retry.ID,
			Deliveries: retry.Deliveries,
			Due:        retry.Due.UTC(),
			Error:      validUTF8(string(retry.Error)),
		}
	}
	return row
}

// loadMessage looks up a message of the queue in the path, with at most maxBytes of its body. group is its message
// group, or "" if that is unknown.
func (r *request) loadMessage(group string, id uint64, maxBytes int) (storage.Message, error) {
	if group != "" {
		return r.store.MessageInGroup([]byte(r.scope.Name), group, id, maxBytes)
	}
	return r.store.Message([]byte(r.scope.Name), id, maxBytes)
}

// optionalName validates an optional message group or job key, and returns "" if it is absent. An empty name is
// refused, because that is what a script sends when a variable is unset.
func optionalName(field string, given *string) (string, error) {
	if given == nil {
		return "", nil
	}
	return requiredName(field, *given)
}

// requiredName returns name if it is a valid message group or job key, and otherwise an error that names the field.
func requiredName(field, name string) (string, error) {
	if err := value.CheckName([]byte(name)); err != nil {
		return "", badRequest{fmt.Errorf("%s: %w", field, err)}
	}
	return name, nil
}

// nameFromQuery validates and returns the message group or job key in a query parameter, or "" if it is absent.
func nameFromQuery(query url.Values, field string) (string, error) {
	return optionalName(field, optionalParameter(query, field))
}

// copyGroupAndKey validates the message's group, group limit and job key, and copies them to put.
func (m *newMessage) copyGroupAndKey(put *storage.PutRequest) (err error) {
	if put.Group, err = optionalName("group", m.Group); err != nil {
		return err
	}
	if put.Key, err = optionalName("key", m.Key); err != nil {
		return err
	}

	if m.Unique {
		if put.Key == "" {
			return badRequest{errors.New("unique needs a key")}
		}
		put.Mode = storage.PutAdd
	}

	put.GroupLimit, err = parseOptionalGroupLimit(m.GroupLimit)
	return err
}

// parseOptionalGroupLimit returns the group_limit that a request gives, or 0.
func parseOptionalGroupLimit(given json.RawMessage) (settings.GroupLimit, error) {
	if given == nil || string(given) == "null" {
		return 0, nil
	}

	text, _ := settingText(given) // "" for a value of another type
	limit, err := settings.ParseGroupLimit(text)
	if err != nil {
		return 0, badRequest{fmt.Errorf("group_limit: %w", err)}
	}
	return limit, nil
}

// groupLimitText formats a group limit, or returns "" if none was set.
func groupLimitText(limit settings.GroupLimit) string {
	if limit == 0 {
		return ""
	}
	return limit.String()
}
