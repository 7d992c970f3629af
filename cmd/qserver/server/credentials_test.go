package server

import (
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"qserver/cmd/qserver/config"
)

func TestOneMissingFileDoesNotStopAReload(t *testing.T) {
	flags := []string{"tls-cert", "tls-ca", "admin-ca"}
	for _, missing := range flags {
		dir := t.TempDir()
		file := func(flag string) string { return filepath.Join(dir, flag) }
		writeAll := func(days time.Duration) {
			for _, flag := range flags {
				writeCertificates(t, file(flag), days)
			}
		}
		writeAll(30)
		c, err := config.Parse([]string{"-tls-cert", file("tls-cert"), "-tls-key", file("tls-cert"), "-tls-ca", file("tls-ca"), "-admin-ca", file("admin-ca")}, nil)
		if err != nil {
			t.Fatal(err)
		}
		s := &Server{config: c, log: slog.New(slog.DiscardHandler)}
		if s.credentials, err = openCredentials(c); err != nil {
			t.Fatal(err)
		}

		writeAll(90)
		os.Remove(file(missing))
		if err := s.Reload(); err == nil || s.reloadFailure() == nil {
			t.Errorf("without %s: got %v, and %v is remembered; want errors", missing, err, s.reloadFailure())
		}
		for _, flag := range flags {
			want := 90 * day
			if flag == missing {
				want = 30 * day
			}
			if got := time.Until(s.credentials.expiryByFlag()[flag]).Round(day); got != want {
				t.Errorf("without %s: %s expires in %v, want %v", missing, flag, got, want)
			}
		}

		writeAll(90)
		if err := s.Reload(); err != nil || s.reloadFailure() != nil {
			t.Errorf("with %s restored: got %v, and %v is remembered; want no error", missing, err, s.reloadFailure())
		}
	}
}
