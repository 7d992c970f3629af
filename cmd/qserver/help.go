package main

import (
	"context"
	"fmt"
	"io"
	"runtime"
	"slices"
	"strings"
	"unicode/utf8"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/config"
	"qserver/cmd/qserver/server"
)

const helpHead = `qserver is a durable message queue that any memcached client can use: set enqueues,
get reserves, delete acks. If a connection closes before the ack, its message returns
to the queue.

Usage:
  qserver [flags]                         start a server
`

const helpExample = `
Try it:
  qserver -data /tmp/try &
  printf 'set mail 0 0 5\r\nhello\r\nget mail\r\ndelete mail\r\nquit\r\n' | nc 127.0.0.1 11211
  # prints STORED, VALUE mail 0 5, hello, END, DELETED
  qserver status
`

const helpFoot = `
Every flag has an environment variable: -max-item-size is QSERVER_MAX_ITEM_SIZE. The flag
takes precedence, and both override the -config file (qserver help config).
Sizes are bytes or take a suffix: 64KiB, 256M, 1g (powers of 1024).
Durations look like 250ms, 5s or 1m30s. Kyoto Tycoon's command line also works: replace
ktserver with qserver (docs/kyoto-tycoon.md).

SIGTERM or SIGINT shuts the server down, waiting up to -drain for acks; a second signal
stops it immediately. SIGHUP reopens the log file and reloads the auth file and certificates.

Exit codes: 0 clean shutdown, 64 usage error, 65 corrupt data, 66 no such directory,
69 address in use or no response, 73 cannot create a file, 74 disk failed or hung,
75 directory in use, 77 non-loopback address without authentication or -insecure,
78 invalid configuration file, auth file or certificate. See docs/troubleshooting.md.

To read a page or section that a message names, pass it to qserver help, as in
qserver help docs/init.md#rename-the-hosts. A server also shows the manual at /docs on its
HTTP port.

The manual (docs/) and the alert rules (scripts/monitoring/) are in ` + manualDir + ` if you
installed a package, in manual/ of a release archive, and in the source repository.
`

// manualDir is where the system packages install the manual.
const manualDir = "/usr/share/doc/qserver"

// help implements qserver help [COMMAND | TOPIC]. A command takes precedence over a page of the same name.
func help(args []string, stdout io.Writer) error {
	if len(args) == 0 || slices.Contains([]string{"-h", "-help", "--help"}, args[0]) {
		return writeHelp(stdout)
	}

	topic := strings.Join(args, " ")
	word := strings.ToLower(strings.TrimRight(args[0], ".,;:)"))
	command, isCommand := findCommand(word)

	switch {
	case strings.Contains(topic, " in docs/"): // follows a heading, which may begin like a command
		return writeTopic(stdout, topic)
	case isCommand:
		return writeCommandHelp(stdout, command)
	case word == "servers":
		_, err := io.WriteString(stdout, serversHelp)
		return err
	case word == "topics":
		return writeTopics(stdout)
	}
	return writeTopic(stdout, topic)
}

// writeHelp prints the text of qserver -help: the commands, an example and the server's flags.
func writeHelp(w io.Writer) error {
	var text strings.Builder
	text.WriteString(helpHead)

	for _, group := range commandGroups() {
		fmt.Fprintf(&text, "\n%s:\n", group.heading)
		for _, command := range group.commands {
			usage := strings.TrimSpace("qserver " + command.Name + " " + command.Usage)
			fmt.Fprintf(&text, "  %-39s %s\n", usage, command.Short)
		}
	}
	text.WriteString("  qserver help COMMAND                    show help for a command\n")
	text.WriteString("  qserver help TOPIC                      print a page of the manual, such as docs/backup.md\n")
	text.WriteString("  qserver help topics                     list the pages of the manual\n")
	text.WriteString("  qserver help servers                    explain the server list used by -server NAME\n")

	text.WriteString(helpExample)
	const serverNameWidth = 22
	writeFlags(&text, append(serverFlags(),
		cli.Flag{Name: "help", Description: "print this help", Group: "Information"},
		cli.Flag{Name: "version", Description: "print the version", Group: "Information"},
	), serverNameWidth)
	text.WriteString(helpFoot)

	_, err := io.WriteString(w, text.String())
	return err
}

// serverFlags returns the flags of the server itself.
func serverFlags() (flags []cli.Flag) {
	for _, row := range config.Flags() {
		flags = append(flags, cli.Flag{
			Name: row.Name, Placeholder: row.Unit, Default: row.Default, Description: row.Help, Group: row.Group,
		})
	}
	return flags
}

// helpWidth is the length of the longest line of a help text.
const helpWidth = 100

// writeFlags lists flags in two columns, and starts each group with its heading:
//
//	Data:
//	  -data DIR              data directory, created if missing (default ./qserver-data)
func writeFlags(out *strings.Builder, flags []cli.Flag, nameWidth int) {
	indent := strings.Repeat(" ", len("  ")+nameWidth+len(" "))

	group := ""
	for _, option := range flags {
		if option.Group != group {
			group = option.Group
			fmt.Fprintf(out, "\n%s:\n", group)
		}

		name := flagSynopsis(option)
		if utf8.RuneCountInString(name) > nameWidth {
			fmt.Fprintf(out, "  %s\n%s", name, indent)
		} else {
			fmt.Fprintf(out, "  %-*s ", nameWidth, name)
		}

		lines := wrap(flagText(option), helpWidth-len(indent))
		fmt.Fprintln(out, strings.Join(lines, "\n"+indent))
	}
}

// flagSynopsis returns a flag with its placeholder, as in "-queue QUEUE".
func flagSynopsis(option cli.Flag) string {
	return strings.TrimSpace("-" + option.Name + " " + option.Placeholder)
}

// flagText returns a flag's description with its default.
func flagText(option cli.Flag) string {
	if option.Default == "" {
		return option.Description
	}
	return option.Description + " (default " + option.Default + ")"
}

// wrap breaks text into lines of at most width characters. It keeps the line breaks that text has.
func wrap(text string, width int) (lines []string) {
	for given := range strings.Lines(text) {
		line := ""
		for word := range strings.FieldsSeq(given) {
			if line != "" && utf8.RuneCountInString(line+" "+word) > width {
				lines = append(lines, line)
				line = ""
			}
			line = strings.TrimSpace(line + " " + word)
		}
		lines = append(lines, line)
	}
	return lines
}

// writeCommandHelp prints a subcommand's usage line, help text and flags.
func writeCommandHelp(w io.Writer, command cli.Command) error {
	var text strings.Builder
	usage := strings.TrimSpace("qserver " + command.Name + " " + command.Usage)
	fmt.Fprintf(&text, "usage: %s\n\n%s", usage, command.Help)

	const nameWidth = 18
	writeFlags(&text, command.Flags().Declared(), nameWidth)
	text.WriteString(pagePointer(command.Name))

	_, err := io.WriteString(w, text.String())
	return err
}

func versionCommand() cli.Command {
	return cli.Command{
		Name:  "version",
		Short: "print the version",
		Help:  "Prints the qserver version, the Go version and the target platform.\n",
		Run: func(_ context.Context, args, _ []string, stdout, _ io.Writer) error {
			if _, err := cli.Parse(cli.NewFlags("version"), args); err != nil {
				return err
			}
			return writeVersion(stdout)
		},
	}
}

func writeVersion(w io.Writer) error {
	_, err := fmt.Fprintf(w, "qserver %s %s %s/%s\n", server.Version(), runtime.Version(), runtime.GOOS, runtime.GOARCH)
	return err
}

const serversHelp = `Save servers in the file qserver/servers under your configuration directory (on Linux,
~/.config/qserver/servers), one per line:

  prod    https://10.0.0.5:1978  user=ops password-file=prod.password ca=prod-ca.pem
  deploy  https://10.0.0.5:1978  token-file=deploy.token ca=prod-ca.pem
  test    http://127.0.0.1:2978
  jobs    https://q1,q2,q3       token-file=jobs.token ca=jobs-ca.pem

  qserver queues -server prod

An address can list the nodes of one cluster, or a master and its slaves. A command uses the first
that is ready, and never repeats a change that may have taken effect. health, promote and follow
use only the first. So does status, if the saved name is that of the first host. qserver init saves
such a list for each host, and updates it unless you edit it.

Paths are relative to the file's directory; put double quotes around one with spaces. You can also
write password=… or token=… inline. Every file that contains either must be private (chmod 600).
ca= is the CA certificate that verifies the server; the default is the system trust store.

Scripts can set QSERVER_TOKEN instead. On the server's host, commands need no credentials if the
server has no users or they can read its data directory. To manage users, see qserver help passwd.

A URL with a path, such as https://ops.example.com/qserver/, names a reverse proxy. Its port
defaults to 80 or 443 instead of 1978. -admin and QSERVER_ADMIN accept the same URLs.
`
