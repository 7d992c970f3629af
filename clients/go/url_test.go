package qserver

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"reflect"
	"strings"
	"testing"
	"time"
)

func TestURLs(t *testing.T) {
	var vectors struct {
		Valid, Invalid []struct {
			URL, User, Password, CA, Cert, Key, Prefix, Says string
			TLS                                              bool
			Timeout, Retry                                   float64
			Hosts                                            []struct {
				Host, Path string
				Port       json.Number
			}
		}
	}
	if err := json.Unmarshal(must(os.ReadFile("../testdata/urls.json")), &vectors); err != nil || len(vectors.Valid) == 0 {
		t.Fatalf("no vectors: %v", err)
	}
	for _, v := range vectors.Valid {
		want := &config{nil, v.User, v.Password, v.TLS, v.CA, v.Cert, v.Key, time.Duration(v.Timeout * 1e9), time.Duration(v.Retry * 1e9), v.Prefix, false, nil,
			quickDialTimeout}
		for _, h := range v.Hosts {
			want.hosts = append(want.hosts, cmp.Or(h.Path, net.JoinHostPort(h.Host, h.Port.String())))
		}
		if got, err := parseURL(v.URL); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, %v; want %+v", v.URL, got, err, want)
		}
	}
	for _, v := range vectors.Invalid {
		if _, err := NewClient(v.URL); !errors.Is(err, ErrInvalid) || strings.Contains(err.Error(), "s3cret") || !strings.Contains(err.Error(), v.Says) {
			t.Errorf("%s: got %v, want ErrInvalid with %q and without the password", v.URL, err, v.Says)
		}
	}
}

func TestFormattingHidesThePassword(t *testing.T) {
	c := connect(t, "qserver://ann:s3cret@a")
	if got := fmt.Sprintf("%s %#[1]v %+v", c, Worker{Client: c}); strings.Contains(got, "s3cret") {
		t.Error(got)
	}
}
