// Package admin serves a daemon's health, readiness, metrics and profiling endpoints.
package admin

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/pprof"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/pyserve/pyserve/cmd/internal/daemon/logging"
)

// NewRegistry returns a registry with the process metrics. The global registry is avoided so that several
// daemons can run in one process.
func NewRegistry() *prometheus.Registry {
	r := prometheus.NewRegistry()
	r.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
		logging.Stderr.Collector())
	return r
}

// Server is a daemon's HTTP server for health, readiness, metrics and, on a control node, the dashboard.
type Server struct {
	server *http.Server
	done   chan struct{}
}

// Pages holds the handlers of an admin server.
type Pages struct {
	Metrics   http.Handler
	Ready     func() (ok bool, note string) // note is included in the response
	Dashboard http.Handler                  // may be nil
	Pprof     bool
}

// Start serves on l. Stopping the server closes l.
func Start(l net.Listener, pages Pages, logger *slog.Logger) *Server {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		ok, note := pages.Ready()
		if !ok {
			http.Error(w, note, http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, "ready"+note)
	})
	mux.Handle("GET /metrics", pages.Metrics)
	if pages.Dashboard != nil {
		mux.Handle("/", pages.Dashboard)
	}
	if pages.Pprof {
		mux.HandleFunc("/debug/pprof/", pprof.Index)
		mux.HandleFunc("/debug/pprof/cmdline", pprof.Cmdline)
		mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
		mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
		mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	}
	a := &Server{
		server: &http.Server{
			Handler: mux, ReadHeaderTimeout: 5 * time.Second, ReadTimeout: 10 * time.Second, MaxHeaderBytes: 16 << 10,
			ErrorLog: slog.NewLogLogger(logger.Handler(), slog.LevelDebug),
		},
		done: make(chan struct{}),
	}
	go func() {
		defer close(a.done)
		if err := a.server.Serve(l); !errors.Is(err, http.ErrServerClosed) {
			logger.Error("admin server failed", "address", l.Addr().String(), "error", err)
		}
	}()
	return a
}

// Stop closes the server and waits for it to exit.
func (a *Server) Stop(context.Context) error {
	err := a.server.Close()
	<-a.done
	return err
}
