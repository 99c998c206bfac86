// Package run implements pyserve run. It starts a node and its control node in the right order,
// restarts the control node if it fails, and applies the config file. The caller constructs the two
// nodes and handles signals.
package run

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/cmd/internal/configsource"
	"github.com/pyserve/pyserve/cmd/internal/daemon"
	"github.com/pyserve/pyserve/cmd/internal/daemon/upgrade"
	"github.com/pyserve/pyserve/cmd/internal/quickconfig"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/node"
	"github.com/pyserve/pyserve/node/agent"
	"github.com/pyserve/pyserve/node/telemetry/accesslog"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

const (
	// pollInterval is the pause between checks of the node during startup.
	pollInterval = 10 * time.Millisecond
	// controlRetry is the pause before a failed control node is started again.
	controlRetry = 10 * time.Second
)

// Options configure a Process.
type Options struct {
	DataDir string
	Name    string // empty if --name is unset
	Config  configsource.Source
	Quick   quickconfig.Options // used if Config is unset

	// The addresses of the control node.
	ControlListen, ControlAdmin, ControlGossip string

	OpenDashboard bool
	DefaultName   string
	Pyservectl    string               // the command that runs pyservectl
	Predecessor   *upgrade.Predecessor // nil unless this process replaces another
	Out           io.Writer
	Logger        *slog.Logger

	// StartNode starts the node. The caller stops it.
	StartNode func(context.Context, NodeOptions) (*Node, error)
	// StartControl starts the control node, which takes ownership of the listeners.
	StartControl func(ctx context.Context, name string, l ControlListeners) (*Control, error)
	// CheckListeners returns an error if the node cannot open a port of a config, which may be nil.
	CheckListeners func(*model.Resources) error
}

// NodeDir returns the node's data directory.
func (o Options) NodeDir() string { return filepath.Join(o.DataDir, "node") }

// ControlDir returns the control node's data directory.
func (o Options) ControlDir() string { return filepath.Join(o.DataDir, "control") }

// NodeOptions are the settings of the node that are not flags.
type NodeOptions struct {
	Name    string
	Control string // the control node's listen address
	Token   string // a join token, if the node must enroll before it starts
	// DeferGossip is set if the control node's address is missing. The node's gossip address derives from it.
	DeferGossip bool
	// OwnToken is [agent.Options.OwnToken].
	OwnToken func(ctx context.Context, keyHash []byte) (string, error)
	// ConfigFile is [agent.Options.ConfigFile].
	ConfigFile func() (problem, notice string)
}

// Node is a running node.
type Node struct {
	*node.Node
	Agent     *agent.Agent
	AccessLog *accesslog.Log // nil if disabled
}

// Control is a running control node.
type Control struct {
	*control.Control
	Listeners ControlListeners
	Failed    <-chan error // receives the error if the control node fails
	// Go calls a function in the background until the control node begins to stop.
	Go       func(func(context.Context))
	Shutdown func() error
}

// ControlListeners holds the sockets of a control node's gRPC server and admin server.
type ControlListeners struct{ GRPC, Admin net.Listener }

func (l ControlListeners) close() {
	for _, socket := range []net.Listener{l.GRPC, l.Admin} {
		if socket != nil {
			socket.Close()
		}
	}
}

// Process is a node and its control node. As on separate machines, a node with a stored config starts first
// and keeps serving if the control node fails.
type Process struct {
	options Options
	logger  *slog.Logger

	identityRemoved bool // the node's identity file was missing at startup

	file           *configFile
	node           *Node
	listeners      ControlListeners        // for the first start of the control node
	control        atomic.Pointer[Control] // nil while the control node is down
	controlFailure atomic.Pointer[error]   // why the control node last stopped, or nil
	stopReloads    func(context.Context) error
	stopControl    func(context.Context) error
	failed         chan error // receives the reason why the node will not get a config
}

// Start starts the node, and the control node in the background. ctx is done when the node begins to drain.
func Start(ctx context.Context, o Options) (*Process, error) {
	p := &Process{options: o, logger: o.Logger, file: newConfigFile(o, o.Logger), failed: make(chan error, 1)}
	if err := p.start(ctx); err != nil {
		return nil, err
	}
	p.file.node = p.node
	p.storeName()

	l, err := listenForReloads(o.NodeDir())
	if err != nil {
		p.logger.Warn("cannot open the socket for pyserve reload; use SIGHUP", "error", err)
	}
	p.stopReloads = daemon.RunInBackground(func(ctx context.Context) {
		if err == nil {
			serveReloads(ctx, l, o.NodeDir(), p.handleReload)
		}
	})
	p.stopControl = daemon.RunInBackground(func(running context.Context) { p.superviseControl(running, ctx) })
	return p, nil
}

// Stop stops the control node, and then closes the socket of pyserve reload. It is idempotent.
func (p *Process) Stop(ctx context.Context) error {
	return errors.Join(p.stopControl(ctx), p.stopReloads(ctx))
}

// Reload applies the config file in the background.
func (p *Process) Reload() {
	p.warnIfUnavailable()
	p.file.reload()
}

func (p *Process) warnIfUnavailable() {
	if err := p.unavailable(); err != nil {
		p.logger.Warn("cannot apply the config yet; any changes to it are pending", "reason", err)
	}
}

// Listeners returns the control node's sockets by flag name, for a handover.
func (p *Process) Listeners() map[string]net.Listener {
	c := p.control.Load()
	if c == nil {
		return nil
	}
	return map[string]net.Listener{"control-listen": c.Listeners.GRPC, "control-admin": c.Listeners.Admin}
}

// start starts the node. If the node can have no stored config, it starts the control node first, to enroll it.
func (p *Process) start(ctx context.Context) (err error) {
	o := &p.options
	id, err := agent.LoadIdentity(o.NodeDir())
	p.identityRemoved = errors.Is(err, agent.ErrNotEnrolled)
	isNew := false
	if err == nil {
		o.Name = cmp.Or(o.Name, id.Name) // a container's host name changes
		isNew = o.Name != id.Name && !control.HasCluster(o.ControlDir())
	} else if p.identityRemoved || errors.Is(err, agent.ErrCorrupt) {
		o.Name = cmp.Or(o.Name, p.storedName())
		_, err := agent.DegradedIdentity(o.NodeDir(), o.Name)
		isNew = err != nil
	}
	o.Name = cmp.Or(o.Name, o.DefaultName)

	if isNew && id == nil {
		c, err := p.file.load()
		if err != nil {
			return err
		}
		if err := p.options.CheckListeners(c.Resources); err != nil {
			return err
		}
	}

	options := NodeOptions{
		Name: o.Name, Control: o.ControlListen, OwnToken: p.joinToken, ConfigFile: p.file.report,
	}
	switch err := p.listen(); {
	case err == nil:
		options.Control = p.listeners.GRPC.Addr().String()
	case isNew || !mayListenLater(err):
		return err
	default: // superviseControl tries again, and reports the error
		options.DeferGossip = isAddressMissing(err)
	}

	defer func() {
		if c := p.control.Load(); err != nil && c != nil {
			err = errors.Join(err, c.Shutdown())
		} else if err != nil {
			p.listeners.close()
		}
	}()
	if o.Predecessor == nil && isNew {
		if _, err := p.startControl(ctx); err != nil {
			return p.withRemedy(err)
		}
		if options.Token, err = p.joinToken(ctx, nil); err != nil {
			return err
		}
	}
	p.node, err = o.StartNode(ctx, options)
	return err
}

// listen opens the control node's sockets, so that the node and pyservectl wait for it instead of
// being refused.
func (p *Process) listen() (err error) {
	o := &p.options
	if o.Predecessor == nil {
		dir, err := agent.OpenDataDir(o.NodeDir())
		if errors.Is(err, agent.ErrDataDirInUse) {
			return fmt.Errorf("--data-dir %s is %w; run pyserve reload or send SIGHUP to reload its config, "+
				"stop it, or use another --data-dir", o.DataDir, agent.ErrDataDirInUse)
		}
		if err != nil {
			return err
		}
		if err := dir.Close(); err != nil {
			return err
		}
	}
	p.listeners, err = o.listenControl(o.Predecessor)
	return err
}

// listenControl inherits or opens the control node's sockets.
func (o Options) listenControl(old *upgrade.Predecessor) (l ControlListeners, err error) {
	if l.GRPC, err = old.Listen("control-listen", o.ControlListen); err == nil {
		l.Admin, err = old.Listen("control-admin", o.ControlAdmin)
	}
	if err == nil && old == nil {
		err = daemon.CheckPort("control-gossip", o.ControlGossip)
	}
	if err != nil {
		l.close()
		return ControlListeners{}, listenError{err}
	}
	return l, nil
}

// startControl starts the control node. Only the first call uses the sockets from listen.
func (p *Process) startControl(ctx context.Context) (c *Control, err error) {
	listeners := p.listeners
	p.listeners = ControlListeners{}
	if listeners.GRPC == nil {
		if listeners, err = p.options.listenControl(nil); err != nil {
			return nil, err
		}
	}
	c, err = p.options.StartControl(ctx, p.options.Name, listeners)
	p.control.Store(c)
	return c, err
}

// superviseControl keeps the control node running until ctx is done. stopping is done earlier, when the node
// begins to drain.
func (p *Process) superviseControl(ctx, stopping context.Context) {
	for {
		err := p.runControl(ctx, stopping)
		switch {
		case ctx.Err() != nil:
			if err != nil && !errors.Is(err, context.Canceled) {
				p.logger.Error("cannot stop the control node", "error", err)
			}
			return
		case !p.serves():
			p.fail(err)
			return
		}
		p.controlFailure.Store(&err)
		p.logger.Error("the control node has failed; serving the stored config and retrying", "error", err)
		if backoff.Sleep(ctx, controlRetry) != nil {
			return
		}
	}
}

// runControl runs the control node and applies the config file, until ctx is done or the control node fails.
func (p *Process) runControl(ctx, stopping context.Context) (err error) {
	c := p.control.Load()
	if c == nil {
		if c, err = p.startControl(ctx); err != nil {
			return p.withRemedy(err)
		}
	}
	c.Go(func(ctx context.Context) { p.report(ctx, c) })
	c.Go(func(ctx context.Context) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(stopping, cancel)() // a draining node's refusal must not count as the last attempt
		// A config must be prepared by the node before it is stored.
		if p.awaitConnection(ctx) != nil {
			return
		}

		p.setRevoked(false)
		p.file.run(ctx, c.Control, func(err error) { p.checkServing(ctx, c, err) })
		p.setRevoked(!c.Nodes.Registered(p.options.Name)) // the node may not have noticed yet
	})
	select {
	case <-ctx.Done():
	case err = <-c.Failed:
	}
	p.control.Store(nil)
	return errors.Join(err, c.Shutdown())
}

// awaitConnection waits until the node is connected to a control node, and warns once if that is delayed.
func (p *Process) awaitConnection(ctx context.Context) error {
	warn := sync.OnceFunc(p.warnIfUnavailable)
	for began := time.Now(); p.node.Agent.Control() == ""; {
		if time.Since(began) > applyWait {
			warn()
		}
		if err := backoff.Sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
	return nil
}

// checkServing waits for the node to serve, and fails the process if it will not. fileErr is the reason why the
// config file is not applied, or nil.
func (p *Process) checkServing(ctx context.Context, c *Control, fileErr error) {
	for !p.serves() && backoff.Sleep(ctx, pollInterval) == nil {
		var wanted *model.Resources
		if loaded := p.file.loaded.Load(); loaded != nil {
			wanted = loaded.Resources
		}
		status := c.Status.Nodes()
		var reason error
		if status.GetRevision() == 0 {
			reason = fileErr
		}
		// The node may reject its own copy, and yet accept the control node's, which comes with its sites.
		for _, n := range status.GetNodes() {
			if n.GetName() == p.options.Name && n.NodeState() == operatorv1.NodeRejected &&
				p.node.Agent.RefusedOffer() {
				reason = fmt.Errorf("cannot serve the stored config: %s", n.GetNote())
				wanted, _ = c.Revisions.Of("").Resources() // only improves the message
			}
		}
		if reason != nil {
			p.fail(cmp.Or(p.options.CheckListeners(wanted), reason))
			return
		}
	}
}

// serves reports whether the node has a config.
func (p *Process) serves() bool {
	_, served := p.node.Agent.Served()
	return served != nil
}

func (p *Process) fail(err error) {
	select {
	case p.failed <- err:
	default: // already failing
	}
}

// AwaitServing waits until the node serves a config.
func (p *Process) AwaitServing(ctx context.Context) error {
	for !p.serves() {
		select {
		case err := <-p.failed:
			return err
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(pollInterval):
		}
	}
	return nil
}
