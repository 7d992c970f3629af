package config

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"qserver/internal/shell"
	"qserver/internal/value"
	"qserver/storage"
)

// tycoon reads the command line of Kyoto Tycoon's ktserver into a Config. Options that have no effect in qserver
// are logged, and those that would be harmful to ignore are refused. -log, -ulim, -pid, -cmd, -sid, -mhost, -mport
// and -riv are not declared here, because they are also qserver's own flags.
type tycoon struct {
	config          *Config
	flags           *flag.FlagSet
	hasKtserverArgs bool     // one of ktserver's options was given
	ignored         []string // options without effect

	host, port         string        // of the HTTP port
	plexHost, plexPort string        // of the memcached port
	hasMemcachedPlugin bool          // -plsv or -plex was given
	queueWait          time.Duration // how long a get waits, from -plex; negative if not given
	syncAlways         bool          // -oas
	syncEvery          time.Duration // shortest of -asi and -uasi; 0: none
}

// newTycoon adds the options of Kyoto Tycoon's ktserver to flags, so that qserver can start with a ktserver command
// line. After parsing the flags, call finish on the result to complete config.
func newTycoon(config *Config, flags *flag.FlagSet) *tycoon {
	const notGiven = -1
	t := &tycoon{config: config, flags: flags, queueWait: notGiven}

	t.declareValue("host", text(&t.host, "a host"))
	t.declareValue("port", port(&t.port))
	t.declareValue("tout", decimal(&config.AdminIdleTimeout, time.Second))
	t.declareValue("plsv", t.parsePlugin) // the server plug-in, which serves the memcached protocol
	t.declareValue("plex", t.parsePluginOptions)
	t.declareValue("asi", t.setSyncEvery) // -asi and -uasi are intervals between syncs
	t.declareValue("uasi", t.setSyncEvery)
	t.declareSwitch("oas", value.Bool(&t.syncAlways))

	t.declareLogLevels()
	t.declareIgnored()
	t.declareRefused()
	return t
}

// declareLogLevels declares the switches with which ktserver chooses a log level.
func (t *tycoon) declareLogLevels() {
	logLevels := map[string]slog.Level{
		"li": slog.LevelInfo,
		"ls": slog.LevelInfo,
		"le": slog.LevelError,
		"lz": LevelOff,
	}

	for name, level := range logLevels {
		t.declareSwitch(name, func(string) error {
			t.config.LogLevel = level
			return nil
		})
	}
}

// unsupportedOption is an option of ktserver that qserver does not implement.
type unsupportedOption struct {
	declare   func(name string, set func(string) error)
	name, why string
}

// declareIgnored declares the options of Kyoto Tycoon's ktserver that qserver accepts, but only notes as ignored. Each
// row indicates whether the option takes a value, and gives its name and any reason to show.
func (t *tycoon) declareIgnored() {
	ignored := []unsupportedOption{
		{declare: t.declareValue, name: "rts", why: "a slave's position is stored in its data directory"},
		{declare: t.declareValue, name: "th", why: "connections do not need a thread each"},
		{declare: t.declareValue, name: "ulog", why: "the update log is in the data directory"},
		{declare: t.declareSwitch, name: "oat"},
		{declare: t.declareSwitch, name: "onl"},
		{declare: t.declareSwitch, name: "otl"},
		{declare: t.declareSwitch, name: "onr", why: "only qserver repair repairs data"},
		{declare: t.declareSwitch, name: "ash", why: "qserver always syncs to the physical disk"},
		{declare: t.declareValue, name: "bgs", why: "messages are always stored on disk"},
		{declare: t.declareValue, name: "bgsi"},
		{declare: t.declareValue, name: "bgsc"},
	}

	for _, option := range ignored {
		option.declare(option.name, func(string) error {
			t.noteIgnored("-"+option.name, option.why)
			return nil
		})
	}
}

// declareRefused declares the options that would be harmful to ignore.
func (t *tycoon) declareRefused() {
	refused := []unsupportedOption{
		{declare: t.declareSwitch, name: "ord", why: "a queue can't be served from a read-only database"},
		{declare: t.declareValue, name: "scr", why: "there are no Lua scripts"},
		{declare: t.declareSwitch, name: "dmn", why: "run it under a service manager, or in the background with &"},
		{
			declare: t.declareValue,
			name:    "pldb",
			why:     "there are no database plug-ins; messages are stored in the data directory",
		},
	}

	for _, option := range refused {
		option.declare(option.name, func(string) error { return errors.New("not supported: " + option.why) })
	}
}

// declareValue declares a ktserver option that takes a value.
func (t *tycoon) declareValue(name string, set func(string) error) {
	t.flags.Func(name, "", func(arg string) error {
		t.hasKtserverArgs = true
		return set(arg)
	})
}

// declareSwitch declares a ktserver option that takes no value.
func (t *tycoon) declareSwitch(name string, set func(string) error) {
	t.flags.BoolFunc(name, "", func(arg string) error {
		t.hasKtserverArgs = true
		return set(arg)
	})
}

// noteIgnored notes once that an option has no effect, and why.
func (t *tycoon) noteIgnored(what, why string) {
	if why != "" {
		what += " (" + why + ")"
	}
	if !slices.Contains(t.ignored, what) {
		t.ignored = append(t.ignored, what)
	}
}

// note adds a message that the server logs at startup.
func (t *tycoon) note(format string, args ...any) {
	t.config.Notes = append(t.config.Notes, fmt.Sprintf(format, args...))
}

// setSyncEvery parses -asi or -uasi, an interval between syncs in seconds. Both flags set t.syncEvery, so the shortest
// interval wins, down to a millisecond. Zero means that the flag asks for no syncs.
func (t *tycoon) setSyncEvery(arg string) error {
	var interval time.Duration
	parseSeconds := decimal(&interval, time.Second)
	if err := parseSeconds(arg); err != nil {
		return err
	}

	isShortest := t.syncEvery == 0 || interval < t.syncEvery
	if interval > 0 && isShortest {
		t.syncEvery = max(interval, time.Millisecond)
	}
	return nil
}

// parsePlugin handles -plsv, the path of ktserver's server plug-in. qserver loads no plug-in, so it notes the option as
// ignored.
func (t *tycoon) parsePlugin(arg string) error {
	t.hasMemcachedPlugin = true

	why := "memcached's protocol is built in"
	if !strings.Contains(filepath.Base(arg), "memc") {
		why = "there are no plug-ins, " + why
	}
	t.noteIgnored("-plsv", why)
	return nil
}

// parsePluginOptions parses -plex, the options of ktserver's memcached plug-in:
// 'host=H#port=P#tout=S#th=N#opts=fq#qtout=S'. A comma may stand for "#".
func (t *tycoon) parsePluginOptions(arg string) error {
	t.hasMemcachedPlugin = true

	queueMode := false
	isSeparator := func(char rune) bool { return char == '#' || char == ',' }
	for field := range strings.FieldsFuncSeq(arg, isSeparator) {
		name, value, _ := strings.Cut(field, "=")
		if err := t.setPluginOption(name, value); err != nil {
			return fmt.Errorf("%s: %w", field, err)
		}
		if name == "opts" {
			queueMode = strings.Contains(value, "q")
		}
	}

	if !queueMode {
		t.note("-plex without opts=q: qserver is always a queue, so get reserves and delete acks")
	}
	return nil
}

// setPluginOption checks and applies one NAME=VALUE of -plex.
func (t *tycoon) setPluginOption(name, value string) error {
	switch name {
	case "host":
		t.plexHost = value
	case "port":
		setPort := port(&t.plexPort)
		return setPort(value)
	case "tout":
		setIdleTimeout := decimal(&t.config.IdleTimeout, time.Second)
		return setIdleTimeout(value)
	case "qtout":
		setQueueWait := decimal(&t.queueWait, time.Second)
		return setQueueWait(value)
	case "opts":
		if strings.Contains(value, "r") {
			return errors.New("r is not supported: a queue can't be read-only")
		}
	default:
		t.noteIgnored("-plex "+name, "")
	}
	return nil
}

// finish translates the arguments that qserver accepts for compatibility with ktserver, Kyoto Tycoon's server, into
// t.config. It runs after all flags have been parsed, because the result depends on which of qserver's own flags were
// given. operands may hold ktserver's database argument.
func (t *tycoon) finish(operands []string) error {
	given := make(map[string]bool)
	t.flags.Visit(func(f *flag.Flag) { given[f.Name] = true })

	if err := t.applyDatabase(given, operands); err != nil {
		return err
	}
	t.noteUnusedSlaveOptions(given)

	if err := t.applyAddresses(given); err != nil {
		return err
	}

	if t.hasMemcachedPlugin && !given["wait"] {
		t.applyQueueWait() // sets -wait to the queue timeout of ktserver's memcached plug-in
	}
	t.config.TycoonExptime = t.hasKtserverArgs // read expiry times as Kyoto Tycoon does
	t.applyAutoSync()                          // ktserver's fsync flags can only make -sync more durable

	if len(t.ignored) > 0 {
		t.note("ignored: %s", strings.Join(t.ignored, ", "))
	}
	return nil
}

// noteUnusedSlaveOptions notes the given options that have no effect without a master.
func (t *tycoon) noteUnusedSlaveOptions(given map[string]bool) {
	for _, name := range []string{"mport", "riv"} {
		if t.config.MasterHost == "" && given[name] {
			t.noteIgnored("-"+name, "-mhost is not set")
		}
	}
}

// applyAddresses sets -admin and -listen from ktserver's options. given holds the flags on the command line.
func (t *tycoon) applyAddresses(given map[string]bool) error {
	if err := setAddress(&t.config.Admin, given["admin"], t.host, t.port, "-admin and -host, -port"); err != nil {
		return err
	}
	if err := setAddress(&t.config.Listen, given["listen"], t.plexHost, t.plexPort, "-listen and -plex"); err != nil {
		return err
	}

	pluginHostMissing := t.hasMemcachedPlugin && t.plexHost == ""
	hostMissing := t.host == "" || pluginHostMissing
	if t.hasKtserverArgs && hostMissing {
		t.note("without host it listens on loopback only (Kyoto Tycoon: on all addresses)")
	}
	return nil
}

// applyQueueWait sets -wait from the memcached plug-in's qtout.
func (t *tycoon) applyQueueWait() {
	switch {
	case t.queueWait >= 0: // qtout was given
		t.config.Wait = t.queueWait
	case t.config.Wait == 0:
		t.config.Wait = 10 * time.Second // Kyoto Tycoon's default
		t.note("a get waits 10s on an empty queue, but PHP's Memcached times out after 5s: " +
			"to wait 1s, add qtout=1 to -plex (docs/kyoto-tycoon.md)")
	}
}

// applyAutoSync makes -sync as strong as -oas, -asi and -uasi ask for, never weaker.
func (t *tycoon) applyAutoSync() {
	config := t.config
	if t.syncAlways {
		config.Sync = storage.SyncAlways
		config.SyncInterval = 0
		return
	}
	if t.syncEvery == 0 {
		return // neither -asi nor -uasi asks for syncs
	}

	syncsTooRarely := config.Sync == storage.SyncInterval && config.SyncInterval > t.syncEvery
	if config.Sync == storage.SyncNever || syncsTooRarely {
		config.Sync = storage.SyncInterval
		config.SyncInterval = t.syncEvery
	} else {
		t.noteIgnored("-asi, -uasi", "-sync "+config.SyncText()+" is at least as durable")
	}
}

// setAddress sets *address from ktserver's host and port options, if either is set. The missing part is kept, except
// that a non-loopback host becomes 127.0.0.1. If qserver's own flag for this address was given too, the error cites
// flagNames, such as "-listen and -plex".
func setAddress(address *string, ownFlagGiven bool, host, port, flagNames string) error {
	if host == "" && port == "" {
		return nil
	}
	if ownFlagGiven {
		return fmt.Errorf("%s name the same address: give one of them", flagNames)
	}

	oldHost, oldPort, err := net.SplitHostPort(*address)
	if err != nil {
		return err
	}

	host = cmp.Or(host, loopbackHost(oldHost))
	port = cmp.Or(port, oldPort)
	*address = net.JoinHostPort(host, port)
	return nil
}

// loopbackHost returns host if it is a loopback IP address, and otherwise 127.0.0.1.
func loopbackHost(host string) string {
	if ip := net.ParseIP(host); ip != nil && ip.IsLoopback() {
		return host
	}
	return "127.0.0.1"
}

// applyDatabase reads ktserver's database argument, such as 'path/queue.kct#ktopts=p'. Its path becomes the data
// directory, and ktopts is the only parameter with an effect. If nothing on the command line looks like Kyoto Tycoon's,
// the argument is most likely a misspelled command, and the result is a WordError. given holds the names of the flags
// on the command line.
func (t *tycoon) applyDatabase(given map[string]bool, operands []string) error {
	if len(operands) == 0 {
		return nil
	}

	word := operands[0]
	if looksLikeDatabase(word) {
		t.hasKtserverArgs = true
	}

	switch {
	case !t.hasKtserverArgs:
		return WordError(word)
	case len(operands) > 1:
		return fmt.Errorf("only one data directory is allowed, but %q and %q were given", word, operands[1])
	case given["data"]:
		return fmt.Errorf("-data and the argument %q both set the data directory: give one of them", word)
	}

	path, parameters, _ := strings.Cut(word, "#")
	if isInMemoryDatabase(path) {
		t.note("database %s is in-memory in Kyoto Tycoon; qserver stores messages on disk", path)
	} else if path != "" {
		t.config.Data = path
	}

	t.applyDatabaseParameters(parameters, given)
	return nil
}

// looksLikeDatabase reports whether word has a form that is peculiar to ktserver's database argument.
func looksLikeDatabase(word string) bool {
	path, _, hasParameters := strings.Cut(word, "#")
	isCabinetFile := strings.HasPrefix(filepath.Ext(path), ".kc")
	return hasParameters || isInMemoryDatabase(path) || isCabinetFile
}

// isInMemoryDatabase reports whether path is one of Kyoto Tycoon's names for a database without a file.
func isInMemoryDatabase(path string) bool {
	return slices.Contains([]string{"-", "+", ":", "*", "%"}, path)
}

// applyDatabaseParameters applies what follows the path in a database argument, such as "bnum=1000#ktopts=p".
func (t *tycoon) applyDatabaseParameters(parameters string, given map[string]bool) {
	for parameter := range strings.SplitSeq(parameters, "#") {
		name, value, _ := strings.Cut(parameter, "=")
		switch {
		case name == "ktopts" && strings.Contains(value, "p"):
			// ktopts=p turns expiry off, unless -ttl is given.
			t.config.TTL = t.config.TTL && given["ttl"]
		case parameter != "":
			t.noteIgnored("#"+name, "")
		}
	}
}

// WordError reports a command-line argument that is not a known command.
type WordError string

func (w WordError) Error() string {
	word := string(w)
	return fmt.Sprintf("unknown command %s (qserver -help lists the commands); "+
		"to start a server with the data directory %s, run: qserver -data %s", word, word, shell.Quote(word))
}

// CheckData returns an error if -data names a regular file. For a Kyoto Cabinet file, the error explains how to
// migrate its messages.
func (c *Config) CheckData() error {
	info, err := os.Stat(c.Data)
	if err != nil || !info.Mode().IsRegular() {
		return nil // the store creates a missing directory, and reports any other problem
	}

	// The first bytes only select the error's text, so a failure to read them does not matter.
	const cabinetMagic = "KC\n"
	head := make([]byte, len(cabinetMagic))
	if file, err := os.Open(c.Data); err == nil {
		_, _ = io.ReadFull(file, head)
		file.Close()
	}

	if string(head) == cabinetMagic {
		return fmt.Errorf("%s is a Kyoto Cabinet file: start ktserver with it on other ports, "+
			"move its messages as described in docs/kyoto-tycoon.md, "+
			"and give qserver its own directory, such as -data %s.qserver", c.Data, shell.Quote(c.Data))
	}
	return fmt.Errorf("%s is a file, not a data directory", c.Data)
}
