package client

import (
	"context"
	"crypto/tls"
	"fmt"
)

// DialTLS connects over TLS and logs in. It supports qserver, Redis and Valkey. As with [Dial], the connection is
// closed when ctx ends.
func DialTLS(ctx context.Context, protocol, address string, config *tls.Config, user, password string) (Conn, error) {
	conn, err := dial(ctx, &tls.Dialer{Config: config}, protocol, address)
	if err != nil {
		return Conn{}, err
	}

	if redisConn, ok := conn.Protocol.(*redis); ok {
		err = redisConn.auth(user, password)
	} else {
		// In memcached's text protocol, a login is a set whose body is "USER PASSWORD".
		err = conn.Set([]byte("login"), 0, []byte(user+" "+password))
	}
	if err != nil {
		conn.Close()
		return Conn{}, fmt.Errorf("log in: %w", err)
	}

	return conn, nil
}

// auth logs in with "AUTH user password", and waits for the reply.
func (c *redis) auth(user, password string) error {
	c.text("*3\r\n$4\r\nAUTH\r\n")
	c.appendArgument([]byte(user))
	c.appendArgument([]byte(password))
	if err := c.Flush(); err != nil {
		return err
	}

	_, err := c.expect("AUTH", "+OK")
	return err
}
