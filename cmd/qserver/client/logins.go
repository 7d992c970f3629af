package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/wording"
	"qserver/internal/apitypes"
)

func loginsCommand() cli.Command {
	return cli.Command{
		Name:  "logins",
		Usage: "[flags]",
		Short: "show recent logins",
		Help: `Lists each user's open connections and last login, on both ports of all nodes of a cluster. Run it
before you remove a user. A server forgets its logins when it restarts, so the list says since
when they are known. Needs the permission manage=*.

Exits with status 1 if the list lacks a server, and names it. A master and its slaves always lack
each other's logins, so ask each of them.

  qserver logins
`,
		Run: logins,
	}
}

// logins implements qserver logins. It prints an incomplete list too, but then fails.
func logins(ctx context.Context, args, environ []string, stdout, _ io.Writer) error {
	flags, server, asJSON := commonFlags("logins", "print JSON, as in /api/v1/logins", environ)
	if _, err := cli.Parse(flags, args); err != nil {
		return err
	}

	raw, err := requestJSON(ctx, server, http.MethodGet, "/api/v1/logins", nil)
	if err != nil {
		return err
	}

	var report apitypes.Logins
	if err := json.Unmarshal(raw, &report); err != nil {
		return err
	}

	if *asJSON {
		err = json.NewEncoder(stdout).Encode(raw)
	} else {
		err = writeLogins(cli.NewScreen(stdout, environ), report.Users)
	}
	if err != nil {
		return err
	}
	return missingLoginsError(report.Missing)
}

// writeLogins prints the table of users.
func writeLogins(screen cli.Screen, users []apitypes.Login) error {
	if len(users) == 0 {
		_, err := fmt.Fprintln(screen, "the server has no users, because it runs without -auth-file")
		return err
	}

	table := cli.NewTable("user", "last use", "last login", "from", "known since")
	for _, user := range users {
		lastUse, lastLogin := "not seen", ""
		if user.LastLoginMS != 0 {
			lastUse = wording.Moment(user.LastUseMS)
			lastLogin = wording.Moment(user.LastLoginMS)
		}
		if user.Open > 0 {
			lastUse = fmt.Sprintf("now (%d open)", user.Open)
		}

		knownSince := wording.Moment(user.KnownSinceMS)
		table.Row(cli.Quoted(user.User), lastUse, lastLogin, cli.Printable(user.From), knownSince)
	}
	return table.Write(withoutWidthLimit(screen))
}

// missingLoginsError returns an error that names the missing servers, or nil if there are none.
func missingLoginsError(missing []apitypes.MissingServer) error {
	if len(missing) == 0 {
		return nil
	}

	lines := []string{"the list is incomplete, and any user may still be in use on:"}
	for _, server := range missing {
		lines = append(lines, cli.Printable(server.Server+": "+server.Reason))
	}
	return cli.WithCode(cli.ExitNotDone, errors.New(strings.Join(lines, "\n  ")))
}
