package setup

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/internal/textfile"
)

// assignment matches a line of an environment file. The groups are the name, and the value in double quotes, in single
// quotes, or bare. It admits no escapes, on which the readers of such files disagree.
var assignment = regexp.MustCompile(
	`^(?:export\s+)?([A-Za-z_]\w*)\s*=\s*(?:"([^"\\]*)"|'([^']*)'|([^\s"'\\]*))(?:\s+#.*)?$`)

// appVariables returns the variables in appEnvironmentFile, or none if it is missing. Its errors never quote a line,
// which may have a password.
func (d directory) appVariables() (map[string][]byte, error) {
	path := d.path(appEnvironmentFile)
	text, err := textfile.Read(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}

	variables := make(map[string][]byte)
	for i, line := range strings.Split(string(text), "\n") {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}

		match := assignment.FindStringSubmatch(line)
		if match == nil || strings.Contains(match[2]+match[4], "$") {
			return nil, cli.WithCode(cli.ExitConfig, fmt.Errorf("%s:%d: expected NAME=VALUE; "+
				"a value with spaces, a backslash or $ needs single quotes, and is taken literally", path, i+1))
		}
		variables[match[1]] = []byte(match[2] + match[3] + match[4])
	}
	return variables, nil
}
