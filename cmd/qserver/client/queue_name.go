package client

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/cmd/qserver/terminal"
	"qserver/internal/apitypes"
	"qserver/internal/value"
	"qserver/storage/settings"
)

const oneQueueHelp = `QUEUE is not a list. A new name with a comma is refused if a part of it is an existing queue or a
pattern, unless the name follows --.
`

const (
	maxWarnings    = 10               // of one kind, for one command
	warningTimeout = 10 * time.Second // for all the requests that only serve these warnings
)

// nameCheck catches queue names that do not mean what the user thinks. The server accepts "mail,news", "mail*" and a
// misspelling as the name of a new queue, so a command would succeed without touching the intended one.
//
// A name that exists is never refused. It still gets a warning unless its queue is in use, because an earlier mistaken
// pause may have created it.
type nameCheck struct {
	server  *remote.Server
	stderr  io.Writer
	literal bool // the command line has "--", so no name is refused
}

func newNameCheck(server *remote.Server, args []string, stderr io.Writer) nameCheck {
	return nameCheck{server: server, stderr: stderr, literal: slices.Contains(args, "--")}
}

// onTerminalOnly returns c for a command that has its full effect with any name. In a script, its warnings would cause
// mail from cron, or be mixed with JSON.
func (c nameCheck) onTerminalOnly() nameCheck {
	if terminal.File(c.stderr) == nil {
		c.stderr = io.Discard
	}
	return c
}

// ambiguity says how a name that looks like a list or a pattern is read. It returns "" for any other name.
func ambiguity(scope settings.Scope) string {
	switch {
	case strings.Contains(scope.Name, ","):
		return cli.Quoted(scope.String()) + " is read as one name, not as a list"
	case strings.Contains(scope.Name, "*"):
		return cli.Quoted(scope.String()) + " is read as one name, not as a pattern"
	}
	return ""
}

// refuseAmbiguous returns an error for an ambiguous name that does not exist. Call it before a change that needs an
// existing queue. Other names cost no request.
func (c nameCheck) refuseAmbiguous(ctx context.Context, scope settings.Scope) error {
	return c.refuseIf(scope, func() (bool, error) {
		exists, err := c.exists(ctx, scope)
		return !exists, err
	})
}

// refuseList is refuseAmbiguous for a change that may precede its queue. It refuses a new name only if one of its
// comma-separated parts is a pattern or an existing queue.
func (c nameCheck) refuseList(ctx context.Context, scope settings.Scope) error {
	return c.refuseIf(scope, func() (bool, error) {
		if exists, err := c.exists(ctx, scope); exists || err != nil {
			return false, err
		}
		if scope.Prefix {
			return true, nil
		}

		for _, part := range value.SplitList(c.server.TypedName(scope.Name)) {
			if part == "" {
				continue
			}
			if exists, err := c.exists(ctx, settings.Scope{Name: c.server.Prefix() + part}); exists || err != nil {
				return exists, err
			}
		}
		return false, nil
	})
}

// refuseIf returns an error if scope is ambiguous, and isMistake confirms the suspicion.
func (c nameCheck) refuseIf(scope settings.Scope, isMistake func() (bool, error)) error {
	if c.literal || ambiguity(scope) == "" {
		return nil
	}

	mistake, err := isMistake()
	switch {
	case refusedWith(err, http.StatusForbidden): // the change itself may be permitted
		c.warnAmbiguous(scope.Name)
	case err != nil:
		return err
	case mistake:
		return cli.WithCode(cli.ExitNotDone, fmt.Errorf("%s, and there is no such queue, so nothing was changed: "+
			"name one queue at a time or, if you mean this name, add -- after the flags", ambiguity(scope)))
	}
	return nil
}

// warnAmbiguousUnused is warnUnused for an ambiguous name. Other names cost no request.
func (c nameCheck) warnAmbiguousUnused(ctx context.Context, name string) {
	if scope := (settings.Scope{Name: name}); ambiguity(scope) != "" && !c.literal {
		c.warnUnused(ctx, scope)
	}
}

// warnAmbiguous warns of an ambiguous name without asking the server.
func (c nameCheck) warnAmbiguous(name string) {
	if text := ambiguity(settings.Scope{Name: name}); text != "" && !c.literal {
		warn(c.stderr, "%s; if you mean this name, add -- after the flags", text)
	}
}

// warnUnused warns of names and patterns that match no queue in use. Call it after the command has done its work, so
// that it delays no change. It is silent if the server does not tell.
func (c nameCheck) warnUnused(ctx context.Context, scopes ...settings.Scope) {
	if c.stderr == io.Discard {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, warningTimeout)
	defer cancel()

	warnings := 0
	for _, scope := range scopes {
		used, err := c.inUse(ctx, scope)
		if err != nil {
			return
		}
		if used {
			continue
		}

		if warnings == maxWarnings {
			warn(c.stderr, "more names match no queue in use; qserver queues lists the queues")
			return
		}
		warnings++

		if text := ambiguity(scope); text != "" {
			warn(c.stderr, "%s, and no such queue is in use", text)
		} else {
			warn(c.stderr, "no queue in use matches %s; unless it is new or idle, check the name",
				cli.Quoted(scope.String()))
		}
	}
}

// exists reports whether the server knows a queue, if only by its settings or pause. A pattern exists if it matches a
// queue, or has settings or a pause.
func (c nameCheck) exists(ctx context.Context, scope settings.Scope) (bool, error) {
	if !scope.Prefix {
		var queue apitypes.Queue
		err := c.server.Send(ctx, http.MethodGet, queuePath(scope.Name, ""), nil, &queue)
		if refusedWith(err, http.StatusNotFound) {
			return false, nil
		}

		pausedByPattern := queue.Paused != nil && queue.Paused.Pattern != "" // the server then describes any name
		if !pausedByPattern {
			return err == nil, err
		}
	}

	if used, err := c.inUse(ctx, scope); used || err != nil {
		return used, err
	}
	entries, err := fetchList[apitypes.OwnSettings](ctx, c.server, "/api/v1/settings", "settings")
	return slices.ContainsFunc(entries, func(entry apitypes.OwnSettings) bool {
		name, _ := url.PathUnescape(entry.NameEscaped)
		return name == scope.String()
	}), err
}

// inUse reports whether a queue has had a message or has a worker, or whether a pattern matches any queue.
func (c nameCheck) inUse(ctx context.Context, scope settings.Scope) (bool, error) {
	if scope.Name == "" { // all queues
		return true, nil
	}

	if scope.Prefix {
		var page struct {
			Queues []apitypes.Queue `json:"queues"`
		}
		uri := withQuery("/api/v1/queues", url.Values{"prefix": {scope.Name}, "limit": {"1"}})
		err := c.server.Send(ctx, http.MethodGet, uri, nil, &page)
		return len(page.Queues) > 0, err
	}

	var queue apitypes.Queue
	err := c.server.Send(ctx, http.MethodGet, queuePath(scope.Name, ""), nil, &queue)
	if refusedWith(err, http.StatusNotFound) {
		return false, nil
	}
	return queue.EnqueuedTotal > 0 || queue.Items > 0 || queue.Dead > 0 || queue.Waiters > 0, err
}

func warn(stderr io.Writer, format string, args ...any) {
	fmt.Fprintln(stderr, "qserver: warning:", fmt.Sprintf(format, args...))
}
