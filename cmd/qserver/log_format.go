package main

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"os"
	"strings"

	"go.yaml.in/yaml/v3"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/jsonlog"
	"qserver/internal/textfile"
	"qserver/internal/value"
)

// logFormat is the value of -log-format. The zero value means text.
type logFormat string

const (
	textFormat logFormat = "text"
	jsonFormat logFormat = "json"

	logFormatVariable = "QSERVER_LOG_FORMAT"
)

// set parses the flag of qserver work.
func (f *logFormat) set(text string) error {
	format := logFormat(value.Word(text))
	if format != textFormat && format != jsonFormat {
		return errors.New("expected text or json")
	}

	*f = format
	return nil
}

// logger returns a logger that writes to w. A nil level means Info.
func (f logFormat) logger(w io.Writer, level slog.Leveler) *slog.Logger {
	if f == jsonFormat {
		return slog.New(jsonlog.NewHandler(w, level))
	}
	return slog.New(slog.NewTextHandler(w, &slog.HandlerOptions{Level: level}))
}

// plain returns a writer for messages that bypass the logger, and therefore -log-level. In JSON, each Write becomes a
// record at the given level.
func (f logFormat) plain(w io.Writer, level slog.Level) io.Writer {
	if f == jsonFormat {
		return recordWriter{log: f.logger(w, level), level: level}
	}
	return w
}

type recordWriter struct {
	log   *slog.Logger
	level slog.Level
}

func (r recordWriter) Write(text []byte) (int, error) {
	message := strings.TrimPrefix(strings.TrimSpace(string(text)), "qserver: ")
	r.log.Log(context.Background(), r.level, message)
	return len(text), nil
}

// printFailure prints the error that ends the process.
func (f logFormat) printFailure(w io.Writer, err error) {
	if f == jsonFormat {
		f.logger(w, nil).Error("ended", "error", maskPasswords(err), "exit", cli.ExitCode(err))
		return
	}
	printError(w, err)
}

// formattedError is an error that main must print in a log format.
type formattedError struct {
	error
	format logFormat
}

func (e formattedError) Unwrap() error { return e.error }

// requestedLogFormat returns the format for an error in the settings themselves, which the parser has abandoned. It
// reads nothing but -log-format, from args, else the environment, else the configuration file, which may be "".
func requestedLogFormat(args, environ []string, file string) logFormat {
	text := requestedSetting(args, environ, "log-format", logFormatVariable)
	if text == "" {
		text = logFormatInFile(file)
	}
	return logFormat(value.Word(text))
}

// requestedSetting returns the last value of a flag in args, or else that of its variable.
func requestedSetting(args, environ []string, flag, variable string) string {
	setting := cli.Getenv(environ, variable)
	for i, arg := range args {
		if arg == "--" {
			break
		}

		name, text, hasText := strings.Cut(arg, "=")
		if name != "-"+flag && name != "--"+flag {
			continue
		}
		if hasText {
			setting = text
		} else if i+1 < len(args) {
			setting = args[i+1]
		}
	}
	return setting
}

// logFormatInFile returns the key log-format of a configuration file, or "" if it cannot be read.
func logFormatInFile(path string) string {
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() { // a pipe cannot be read twice
		return ""
	}

	var settings struct {
		Format string `yaml:"log-format"`
	}
	text, err := textfile.Read(path)
	if err != nil || yaml.Unmarshal(text, &settings) != nil {
		return ""
	}
	return settings.Format
}
