package main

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

	"github.com/pyserve/pyserve/node/downstream/listener"
)

// newRegistry returns a registry with the process metrics. The global registry is avoided so that several
// daemons can run in one process.
func newRegistry() *prometheus.Registry {
	r := prometheus.NewRegistry()
	r.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}), stderr.collector())
	return r
}

// admin is a daemon's HTTP server for health, readiness, metrics and, on a control node, the dashboard.
type admin struct {
	server *http.Server
	done   chan struct{}
}

// adminPages holds the handlers of an admin server.
type adminPages struct {
	metrics   http.Handler
	ready     func() (ok bool, note string) // note is included in the response
	dashboard http.Handler                  // may be nil
	pprof     bool
}

const pprofUsage = "serve Go profiles at /debug/pprof/ on the --admin address, without authentication"

// startAdmin serves on l. Stopping the server closes l.
func startAdmin(l net.Listener, pages adminPages, logger *slog.Logger) *admin {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /healthz", func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintln(w, "ok") })
	mux.HandleFunc("GET /readyz", func(w http.ResponseWriter, _ *http.Request) {
		ok, note := pages.ready()
		if !ok {
			http.Error(w, note, http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, "ready"+note)
	})
	mux.Handle("GET /metrics", pages.metrics)
	if pages.dashboard != nil {
		mux.Handle("/", pages.dashboard)
	}
	if pages.pprof {
		mux.HandleFunc("/debug/pprof/", pprof.Index)
		mux.HandleFunc("/debug/pprof/cmdline", pprof.Cmdline)
		mux.HandleFunc("/debug/pprof/profile", pprof.Profile)
		mux.HandleFunc("/debug/pprof/symbol", pprof.Symbol)
		mux.HandleFunc("/debug/pprof/trace", pprof.Trace)
	}
	a := &admin{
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

// stop closes the server and waits for it to exit.
func (a *admin) stop(context.Context) error {
	err := a.server.Close()
	<-a.done
	return err
}

// listen listens on a TCP address. flag is used in the error message.
func listen(flag, address string) (net.Listener, error) {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return nil, fmt.Errorf("--%s: cannot listen on %s: %w%s", flag, address, rootCause(err), listener.Hint(address, err))
	}
	return l, nil
}

// rootCause strips the prefix "listen tcp 127.0.0.1:80: bind: " from an error of package net.
func rootCause(err error) error {
	for inner := errors.Unwrap(err); inner != nil; inner = errors.Unwrap(err) {
		err = inner
	}
	return err
}
