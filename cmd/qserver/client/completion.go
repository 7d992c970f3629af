package client

import (
	"context"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
)

// plainName matches a name that needs no quotes in a shell.
var plainName = regexp.MustCompile(`^[\w.:/@%+,=-]+$`)

// QueueNames returns up to 100 queue names with the given prefix, for shell completion. It omits names that need
// quotes. words holds the arguments typed so far, whose flags may select the server. It returns nil after any error,
// or if the server takes more than half a second.
func QueueNames(ctx context.Context, words, environ []string, prefix string) (names []string) {
	flags := cli.NewFlags("completion")
	server := remote.NewQueueServer(flags, environ)
	if setKnownFlags(flags, words) != nil || server.FollowURL(parseApplication) != nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
	defer cancel()

	const maxNames = 100
	rows, _, err := fetchQueues(ctx, server, url.Values{"prefix": {server.Prefix() + prefix}}, maxNames)
	if err != nil {
		return nil
	}

	listed, _ := remote.Decode[apitypes.Queue](rows)
	for _, q := range listed {
		name, err := url.PathUnescape(q.NameEscaped)
		if err != nil {
			continue
		}

		if plainName.MatchString(name) {
			names = append(names, server.TypedName(name))
		}
	}
	return slices.Compact(names)
}

// setKnownFlags sets the flags that occur in words as -name=value or -name value, and ignores all other words.
func setKnownFlags(flags *cli.Flags, words []string) error {
	for i, word := range words {
		name, value, hasValue := strings.Cut(strings.TrimLeft(word, "-"), "=")
		isServerFlag := strings.HasPrefix(word, "-") && flags.Lookup(name) != nil
		valueMissing := !hasValue && i+1 == len(words)
		if !isServerFlag || valueMissing {
			continue
		}

		if !hasValue {
			value = words[i+1]
		}
		if err := flags.Set(name, value); err != nil {
			return err
		}
	}
	return nil
}
