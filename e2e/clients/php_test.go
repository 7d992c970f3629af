//go:build e2e

package clients

import (
	"testing"

	"qserver/e2e/support/harness"
)

// phpClients are PHP's Memcached with the options that people use.
func phpClients() []clientCase {
	cases := []clientCase{
		{name: "text"},
		{name: "binary", command: []string{"binary"}, drops: true, noBatch: true},
		{name: "igbinary", command: []string{"igbinary", "compress"}, compresses: true, noLarge: true},
		{name: "binary JSON", command: []string{"json", "binary"}, drops: true, noBatch: true, noLarge: true},
		{name: "compressed", command: []string{"compress"}, compresses: true, noLarge: true},
		{name: "prefix", command: []string{"prefix"}, prefix: "app:", noLarge: true},
		{name: "persistent", command: []string{"persistent"}, noLarge: true},
		{name: "buffered", command: []string{"buffer"}, silent: true, noLarge: true},
		{name: "noreply", command: []string{"noreply"}, silent: true, noLarge: true},
	}
	for i := range cases {
		c := &cases[i]
		c.name, c.flags = "PHP Memcached "+c.name, 1<<16-1
		c.command = append([]string{"testdata/driver.php"}, c.command...)
		c.program = func(t *testing.T) []string { return []string{harness.NeedPHP(t)} }
	}
	return cases
}
