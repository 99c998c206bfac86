package main

import (
	"context"
	"log/slog"
	"net/http"
	"sync"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/dashboard"
	"github.com/pyserve/pyserve/control/api"
)

// startDashboard starts recording traffic and problems, and returns the handler for the admin server's root path.
func (p *controlProcess) startDashboard(o controlOptions, peers *api.Peers, logger *slog.Logger) (http.Handler, error) {
	p.runUntilStop(p.control.Observe)
	if o.dashboard != dashboardOpen {
		return dashboard.Login(), nil
	}
	conn, stop, err := api.NewViewer(p.control, peers, logger)
	if err != nil {
		return nil, err
	}
	p.undo.Add(func(context.Context) error {
		stop()
		return nil
	})
	d := dashboard.New(dashboard.Options{
		Restricted: !o.localDashboard,
		Connect: func(context.Context) (*client.Conn, func(), error) {
			return client.NewConn(conn, p.endpoint), func() {}, nil
		},
	})
	p.runUntilStop(d.Run)
	if o.localDashboard || o.checkHost {
		return dashboard.LoopbackOnly(d), nil
	}
	return d, nil
}

// runUntilStop calls run in the background until the process stops.
func (p *controlProcess) runUntilStop(run func(context.Context)) {
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { run(ctx) })
	p.undo.Add(func(context.Context) error {
		cancel()
		running.Wait()
		return nil
	})
}
