package metrics

import (
	"encoding/json"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/expfmt"
)

// relayPatience is how long a relay's database may be silent, and how long a row may wait.
const relayPatience = time.Minute

// Relay is the state of an outbox's relay, as in the Go client's RelayStatus.
type Relay struct {
	LastPoll, Oldest  time.Time
	Relayed, SetAside uint64
}

// RelayHandler serves /metrics, /healthz and /readyz for qserver relay. It needs no login, so it quotes no error.
func RelayHandler(status func() Relay) http.Handler {
	gauge := func(name, help string, value func() float64) prometheus.Collector {
		return prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value)
	}
	counter := func(name, help string, value func() uint64) prometheus.Collector {
		return prometheus.NewCounterFunc(prometheus.CounterOpts{Name: name, Help: help}, func() float64 { return float64(value()) })
	}

	registry := prometheus.NewRegistry()
	registry.MustRegister(
		gauge("qserver_relay_stuck", "1 if the relay has not read its table for a minute, or a row is over a minute old.", func() float64 {
			if whyStuck(status()) == "" {
				return 0
			}
			return 1
		}),
		gauge("qserver_relay_oldest_age_seconds", "Age of the oldest row that the relay has seen waiting, or 0.",
			func() float64 { return oldestAge(status()).Seconds() }),
		counter("qserver_relay_rows_total", "Rows that this relay has moved to the server.", func() uint64 { return status().Relayed }),
		counter("qserver_relay_set_aside_total", "Rows that this relay has given an error.", func() uint64 { return status().SetAside }),
	)

	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { writeHealth(w, "") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) { writeHealth(w, whyStuck(status())) })
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, _ *http.Request) {
		families, _ := registry.Gather() // these collectors cannot fail
		w.Header().Set("Content-Type", string(expfmt.NewFormat(expfmt.TypeTextPlain)))
		for _, family := range families {
			expfmt.MetricFamilyToText(w, family)
		}
	})
	return mux
}

// whyStuck returns "" for a healthy relay.
func whyStuck(status Relay) string {
	switch {
	case time.Since(status.LastPoll) > relayPatience:
		return "the relay cannot read its table; its log says why"
	case oldestAge(status) > relayPatience:
		return "a row is over a minute old; see the relay's log and the column error"
	}
	return ""
}

func oldestAge(status Relay) time.Duration {
	if status.Oldest.IsZero() {
		return 0
	}
	return max(0, time.Since(status.Oldest))
}

// writeHealth responds as a server's health checks do, so that qserver health can read it.
func writeHealth(w http.ResponseWriter, problem string) {
	w.Header().Set("Content-Type", "application/json")
	body := map[string]string{"status": "ok"}
	if problem != "" {
		w.WriteHeader(http.StatusServiceUnavailable)
		body = map[string]string{"error": problem}
	}
	json.NewEncoder(w).Encode(body)
}
