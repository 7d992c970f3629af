package client

import (
	"slices"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/storage/settings"
)

// holdingSuffix turns a queue's name into that of its holding queue. The dashboard uses the same.
const holdingSuffix = ".held"

// moveOffer suggests moving messages to a holding queue instead of purging them, because a move can be undone.
type moveOffer struct {
	typed *typedFlags // those of the purge that select its server and its messages
}

// newMoveOffer returns an offer that notes the flags of a purge while they are parsed.
func newMoveOffer(flags *cli.Flags) *moveOffer { return &moveOffer{typed: noteFlags(flags)} }

// text returns the commands that move the previewed messages, or "" if there is nothing to offer. o may be nil.
func (o *moveOffer) text(preview *actionPreview, server *remote.Server) string {
	holding := settings.Scope{Name: preview.queue + holdingSuffix}
	validName := holding.Check() == nil && !strings.Contains(holding.Name, "*")
	if o == nil || !validName || preview.States["ready"]+preview.States["delayed"] == 0 {
		return ""
	}

	flags := slices.Clone(o.typed.words)
	if preview.action.Filter.IgnoreCase {
		flags = append(flags, "-ignore-case")
	}

	moves := func(from, to string) (lines string) {
		from, to = server.TypedName(from), server.TypedName(to)
		if preview.States["delayed"] > 0 { // first, so that none becomes ready between the commands and is missed
			lines = suggestedLine("move", from, to, append(slices.Clone(flags), "-state", "delayed"))
		}
		return lines + suggestedLine("move", from, to, flags)
	}
	return "a purge cannot be undone; with maintain on " + cli.Quoted(holding.Name) + ", you can set the waiting messages aside:\n" +
		moves(preview.queue, holding.Name) + "to bring them back:\n" + moves(holding.Name, preview.queue)
}
