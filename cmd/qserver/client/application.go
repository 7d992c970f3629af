package client

import (
	"context"

	qserver "qserver/clients/go"
	"qserver/cmd/qserver/remote"
)

// parseApplication reads QSERVER_URL with the client package, so that commands and workers agree on its meaning.
func parseApplication(url string) (*remote.Application, error) {
	client, err := qserver.NewClient(url)
	if err != nil {
		return nil, err
	}

	target, err := client.Target()
	if err != nil {
		return nil, err
	}

	return &remote.Application{
		Hosts:    target.Hosts,
		User:     target.User,
		Password: target.Password,
		TLS:      target.TLS,
		Prefix:   target.Prefix,
		HistoryID: func(ctx context.Context) (string, error) {
			id, err := client.HistoryID(ctx)
			if err == nil { // it is not asked again
				client.Close()
			}
			return id, err
		},
	}, nil
}
