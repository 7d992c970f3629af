package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode/utf8"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/storage/queue"
)

// nameFlag reads a message group or a job key. An empty one is refused, since it may be a script's unset variable.
func nameFlag(to **string) func(string) error {
	return func(text string) error {
		if *to = &text; text == "" || len(text) > queue.MaxGroupName || !utf8.ValidString(text) {
			return fmt.Errorf("expected 1 to %d bytes of UTF-8", queue.MaxGroupName)
		}
		return nil
	}
}

// groupsFullText says why no ready message is delivered.
func groupsFullText(held int64) string {
	if held == 0 {
		return "all behind group limits"
	}
	return fmt.Sprintf("all behind group limits; a retry holds %d %s", held, cli.Plural(int(held), "group"))
}

func writeGroups(s cli.Screen, rows []json.RawMessage) error {
	groups, err := remote.Decode[apitypes.MessageGroup](rows)
	if err != nil || len(groups) == 0 {
		return err
	}
	fmt.Fprintln(s)
	t := cli.NewTable(">ready", ">reserved", "limit", "group", "~state")
	for _, g := range groups {
		ready, state := fmt.Sprint(g.Ready), ""
		if g.Partial {
			ready += "+"
		}
		if h := g.HeldBy; h != nil {
			why, _, _ := strings.Cut(strings.TrimSpace(h.Error), "\n")
			state = strings.TrimSuffix(fmt.Sprintf("held by %d until %s: %s", h.ID, h.Due.Local().Format(time.DateTime), cli.Printable(why)), ": ")
		} else if g.Full {
			state = "at its limit"
		}
		t.Row(ready, fmt.Sprint(g.Reserved), cli.Printable(g.GroupLimit), cli.Quoted(g.Group), state)
	}
	return t.Write(s)
}

// purgeGroup deletes the waiting messages of a group. The ready ones go first, since deleting a retry that holds the group would let them run.
func purgeGroup(ctx context.Context, r *remote.Server, queue string, group *string, ask, asJSON bool, stdout, stderr io.Writer) error {
	for _, state := range []string{"ready", "delayed"} {
		body := actionBody{Do: "delete", State: state}
		body.Filter.Group = group
		if err := body.run(ctx, r, queue, ask, asJSON, stdout, stderr); err != nil {
			return err
		}
	}
	return nil
}
