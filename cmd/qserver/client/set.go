package client

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/cmd/qserver/wording"
	"qserver/internal/apitypes"
	"qserver/internal/value"
	"qserver/storage/settings"
)

func setCommand() cli.Command {
	return cli.Command{
		Name:  "set",
		Usage: "[QUEUE [NAME=VALUE…]]",
		Short: "show or change queue settings",
		Help: `Changes a queue's settings on a running server. Settings persist across restarts.

  qserver set mail max_deliveries=3 backoff=double:10s..1h

In this example, a failed job is retried after 10 seconds and then after 20, unless the worker
requests a different delay. The third failure makes it a dead letter (see qserver redrive).

  qserver set 'mail.*' lease=30s   apply to every queue with the prefix mail.
  qserver set mail backoff=        unset, falling back to a matching pattern or the default
  qserver set mail                 show the effective settings and their sources
  qserver set                      list all explicit settings

Defaults, used when the client gives no value:
  lease=30s            how long a get reserves a message
  wait=5s              how long a get waits on an empty queue
  delay=1m             time until a new message becomes ready
  ttl=24h              time until a new message expires
  priority=10          lower numbers are delivered first
  dedup_window=2m      how long a dedup= ID is remembered

Failure handling:
  max_deliveries=3     unacknowledged deliveries before a message becomes a dead letter
  backoff=fixed:10s    retry delay; also double:10s..1h, sidekiq or none
  retry_position=back  a failed message goes behind the others; the default is keep
  dead_ttl=720h        how long dead letters are kept

Limits (when one is reached, set returns NOT_STORED or get returns nothing):
  max_items=100000     messages in the queue
  max_bytes=1GiB       total size of their bodies
  max_reserved=10      concurrent reservations
  group_limit=3        concurrent reservations in each message group; also ordered
  rate=50              deliveries per second
  group_rate=5         deliveries per second in each message group

Use "none" to disable a limit or default inherited from a pattern.

` + oneQueueHelp,
		Run: set,
	}
}

// set implements qserver set. Without operands, it lists all explicit settings. Given a queue or pattern, it applies
// any NAME=VALUE operands to it, and prints the settings that are then in effect.
func set(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, server, asJSON := queueFlags("set", "print JSON, as in /api/v1", environ)
	operands, err := cli.ParseOperands(flags, args)
	if err != nil {
		return err
	}
	if err := server.FollowURL(parseApplication); err != nil {
		return err
	}
	if len(operands) == 0 {
		return listSettings(ctx, server, *asJSON, cli.NewScreen(stdout, environ))
	}

	scope, err := parseSetScope(operands[0], args)
	if err != nil {
		return err
	}
	if scope, err = storedScope(server, scope); err != nil {
		return err
	}

	assignments := operands[1:]
	names := newNameCheck(server, args, stderr)
	if len(assignments) == 0 || *asJSON {
		names = names.onTerminalOnly()
	}
	if len(assignments) > 0 {
		if err := names.refuseList(ctx, scope); err != nil {
			return err
		}
	}

	raw, err := patchOrGetSettings(ctx, server, scope, assignments)
	if err != nil {
		return err
	}
	defer names.warnUnused(ctx, scope) // after the output

	if *asJSON {
		return json.NewEncoder(stdout).Encode(raw)
	}

	var effective map[string]apitypes.Setting
	if err := json.Unmarshal(raw, &effective); err != nil {
		return err
	}
	return writeSettings(cli.NewScreen(stdout, environ), effective)
}

// parseSetScope parses the first operand of qserver set, whose whole command line is args.
func parseSetScope(operand string, args []string) (settings.Scope, error) {
	// A first operand such as lease=30s means that the queue was forgotten. With "--", it counts as a queue's name.
	name, _, hasValue := strings.Cut(operand, "=")
	isAssignment := hasValue && slices.Contains(settings.Names(), name)
	if isAssignment && !slices.Contains(args, "--") {
		return settings.Scope{}, cli.UsageError("set: QUEUE is missing before %s (qserver set -help)", operand)
	}

	scope, err := parseScope(operand)
	if err != nil {
		return settings.Scope{}, cli.UsageError("set: %w", err)
	}
	return scope, nil
}

// patchOrGetSettings applies the NAME=VALUE assignments, if any, and returns the settings that are then in effect.
func patchOrGetSettings(
	ctx context.Context, server *remote.Server, scope settings.Scope, assignments []string,
) (json.RawMessage, error) {
	uri := scopePath(scope, "settings")
	if len(assignments) == 0 {
		return requestJSON(ctx, server, http.MethodGet, uri, nil)
	}

	change, err := parseAssignments(assignments)
	if err != nil {
		return nil, err
	}
	return requestJSON(ctx, server, http.MethodPatch, uri, change)
}

// parseAssignments parses words of the form NAME=VALUE.
func parseAssignments(words []string) (map[string]string, error) {
	values := make(map[string]string)
	for _, word := range words {
		name, value, hasValue := strings.Cut(word, "=")
		_, duplicate := values[name]
		if !hasValue || duplicate {
			return nil, cli.UsageError(
				"set: expected NAME=VALUE, with each name only once, not %q (qserver set -help)", word)
		}

		values[name] = value
	}
	return values, nil
}

// parseScope parses a queue name or a pattern such as "mail.*". It rejects a * before the end, which would be taken
// literally rather than as a wildcard.
func parseScope(text string) (settings.Scope, error) {
	scope := settings.ParseScope(text)
	if strings.Contains(scope.Name, "*") {
		return scope, fmt.Errorf("%s: * is allowed only at the end, where it matches every name with that prefix",
			cli.Quoted(text))
	}
	return scope, nil
}

// storedScope returns the queue or pattern on the server for one that the user has typed.
func storedScope(server *remote.Server, typed settings.Scope) (settings.Scope, error) {
	name, err := server.StoredQueue(typed.String())
	return settings.ParseScope(name), err
}

// writeSettings prints the name, effective value and source of each setting.
func writeSettings(screen cli.Screen, effective map[string]apitypes.Setting) error {
	table := cli.NewTable("", "", "") // three columns without headings
	for _, name := range settings.Names() {
		if setting, ok := effective[name]; ok {
			table.Row(name, readableSetting(name, setting.Value), setting.From)
		}
	}
	return table.Write(screen)
}

// settingText returns a setting's JSON value as it is written on the command line, without quotes.
func settingText(raw json.RawMessage) string {
	var text string
	if err := json.Unmarshal(raw, &text); err != nil {
		return string(raw) // not a string, such as a number
	}
	return text
}

// readableSetting is like settingText, but gives a rate the unit in which it is easiest to read.
func readableSetting(name string, raw json.RawMessage) string {
	return value.ReadableSetting(name, settingText(raw))
}

// listSettings prints a line for each queue or pattern that has settings of its own, as in "mail.*  lease=30s".
func listSettings(ctx context.Context, server *remote.Server, asJSON bool, screen cli.Screen) error {
	if asJSON {
		return printListJSON(ctx, server, "/api/v1/settings", "settings", screen)
	}

	entries, err := fetchList[apitypes.OwnSettings](ctx, server, "/api/v1/settings", "settings")
	if err != nil {
		return err
	}
	if len(entries) == 0 {
		_, err := fmt.Fprintln(screen, "no queue has explicit settings")
		return err
	}

	table := cli.NewTable("", "") // two columns without headings
	for _, entry := range entries {
		table.Row(queueName(entry.NameEscaped), ownSettingsText(entry))
	}
	return table.Write(screen)
}

// ownSettingsText lists an entry's settings as NAME=VALUE, followed by its pause, if any.
func ownSettingsText(entry apitypes.OwnSettings) string {
	var words []string
	for _, name := range settings.Names() {
		if raw, ok := entry.Settings[name]; ok {
			words = append(words, name+"="+readableSetting(name, raw))
		}
	}

	if entry.Paused != nil {
		words = append(words, "("+wording.Pause(entry.Paused)+")")
	}
	return strings.Join(words, " ")
}
