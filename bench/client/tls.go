package client

import (
	"context"
	"crypto/tls"
	"fmt"
)

// DialTLS is [Dial] over TLS, followed by a login. It supports qserver, Redis and Valkey.
func DialTLS(ctx context.Context, protocol, address string, config *tls.Config, user, password string) (Conn, error) {
	c, err := dial(ctx, &tls.Dialer{Config: config}, protocol, address)
	if err != nil {
		return Conn{}, err
	}

	if r, ok := c.Protocol.(*redis); ok {
		err = r.auth(user, password)
	} else {
		err = c.Set([]byte("login"), 0, []byte(user+" "+password))
	}
	if err != nil {
		c.Close()
		return Conn{}, fmt.Errorf("log in: %w", err)
	}
	return c, nil
}

func (c *redis) auth(user, password string) error {
	c.text("*3\r\n$4\r\nAUTH\r\n")
	c.bulk([]byte(user))
	c.bulk([]byte(password))
	if err := c.Flush(); err != nil {
		return err
	}
	_, err := c.expect("AUTH", "+OK")
	return err
}
