package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/configsource"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/daemon"
	"github.com/pyserve/pyserve/cmd/internal/daemon/logging"
	"github.com/pyserve/pyserve/cmd/internal/dashboard"
	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/source"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/store"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

type upOptions struct {
	allowFiles   []string
	nodes, port  int
	dataDir      string
	config       configsource.Source
	browser      bool
	dataDirNamed bool
}

func newUpCommand(log *logging.Options) *cobra.Command {
	o := upOptions{}
	cmd := &cobra.Command{
		Use:   "up [CONFIG]",
		Short: "Run a test cluster on this machine",
		Long: `Run a test cluster on this machine, with one control node and several nodes. Without CONFIG, it also
starts two demo backends, applies a config for them and generates light traffic until you apply
another config. Press Ctrl-C to stop everything.

The default data directory, ./data, is deleted on exit. A directory given with --data-dir is kept
and can be reused.`,
		Example: `  pyserve up
  pyserve up --nodes 5 config.yaml`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if !cmd.Flags().Changed("log-level") {
				log.Level = "warn" // up prints its own messages
			}
			logger, err := loggerFor(cmd, log)
			if err != nil {
				return err
			}
			if len(args) == 1 {
				o.config.Main = args[0]
			}
			o.dataDirNamed = cmd.Flags().Changed("data-dir")
			o.browser = o.browser && output.IsTerminal(cmd.OutOrStdout())
			out := logging.NewQueue(cmd.OutOrStdout()) // may be the same pipe as the log
			defer out.Flush("")
			return runUp(cmd.Context(), o, out, logger)
		},
	}
	f := cmd.Flags()
	f.IntVar(&o.nodes, "nodes", 3, "number of nodes")
	f.StringVar(&o.dataDir, "data-dir", "./data", "directory for the cluster's state")
	f.BoolVar(&o.browser, "browser", true, "open the dashboard in your browser, if the output is a terminal")
	f.IntVar(&o.port, "port", 8080,
		"port of the first node, incremented for each additional node; 0 selects free ports for all listeners")
	f.StringSliceVar(&o.allowFiles, "allow-files", nil, allowFilesUsage)
	o.config.RegisterVariables(cmd.Flags())
	return cmd
}

func runUp(ctx context.Context, o upOptions, out io.Writer, logger *slog.Logger) error {
	ctx, cancel := hangupContext(ctx)
	defer cancel()
	u := &up{options: o, out: out, logger: logger}
	err := u.start(ctx)
	if err == nil {
		if u.demo {
			u.startDemoTraffic()
		}
		u.printInstructions()
		if o.browser {
			dashboard.OpenBrowser("http://" + u.control.adminAddress + "/")
		}
		<-ctx.Done()
		fmt.Fprintln(out, "\nStopping.")
	}
	switch {
	case stoppedDuringStart(ctx, err):
		err = nil
	case errors.Is(err, syscall.EADDRINUSE):
		err = fmt.Errorf("%w; is another cluster running? Use --port 0 to select free ports", err)
	}
	// A test cluster does not need a long drain.
	stopping, stopped := context.WithTimeout(context.Background(), 4*time.Second)
	defer stopped()
	return errors.Join(err, u.undo.Run(stopping))
}

// up is a cluster in one process.
type up struct {
	source  *source.Config // nil for the demo
	options upOptions
	out     io.Writer
	logger  *slog.Logger

	control *controlProcess
	nodes   []*nodeProcess
	demo    bool
	undo    daemon.Cleanups

	// listeners holds the names of the additional listeners in order of first use. A listener's index determines
	// its ports.
	listeners []string
	mu        sync.Mutex // guards listeners
}

func (u *up) start(ctx context.Context) error {
	o := u.options
	if o.nodes < 1 || o.nodes > 50 {
		return fmt.Errorf("--nodes must be between 1 and 50, not %d", o.nodes)
	}
	if o.port != 0 && (o.port < 1 || o.port+o.nodes > 65536) {
		return fmt.Errorf("--port %d leaves too few ports for %d nodes", o.port, o.nodes)
	}
	document, files, err := u.document()
	if err != nil {
		return err
	}
	if err := u.claimDataDir(); err != nil {
		return err
	}
	if err := u.startControl(ctx); err != nil {
		return err
	}
	u.undo.Add(u.stopNodes)
	for i := range o.nodes {
		if err := u.startNode(ctx, i); err != nil {
			return err
		}
	}
	if err := u.waitForNodes(ctx); err != nil {
		return err
	}
	if u.source != nil {
		for name, dir := range u.source.Sites.All {
			if err := u.control.control.Sites.Import(dir); err != nil {
				return fmt.Errorf("store %s: %w", name, err)
			}
		}
	}
	return u.apply(ctx, control.Document{Data: document, Files: files})
}

// document returns the config file specified on the command line, or the demo config if there is none.
func (u *up) document() (document []byte, files map[string][]byte, err error) {
	if !u.options.config.IsSet() {
		return u.startDemo()
	}
	c, err := u.options.config.LoadValid() // before anything starts
	if err != nil {
		return nil, nil, err
	}
	u.source = c.Config
	for _, p := range u.source.Problems {
		u.warn(p)
	}
	return c.Data, c.Files, nil
}

// dataDirMarker marks data directories created by pyserve up, so that it never uses a real control node's
// directory.
const dataDirMarker = "made-by-pyserve-up"

// claimDataDir creates the data directory or reuses the directory of an earlier run. The default directory is
// deleted on exit. A directory that already existed may belong to a running cluster, so it is deleted only if
// this run's control node started.
func (u *up) claimDataDir() error {
	dir := u.options.dataDir
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("--data-dir: %w", err)
	}
	mark := filepath.Join(dir, dataDirMarker)
	if _, missing := os.Stat(mark); missing != nil && len(entries) > 0 {
		return fmt.Errorf("--data-dir: %s contains files not created by pyserve up; use another directory", dir)
	}
	if errors.Is(err, fs.ErrNotExist) {
		u.removeDataDirOnExit()
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return fmt.Errorf("--data-dir: %w", err)
	}
	if err := os.WriteFile(mark, nil, 0o600); err != nil {
		return fmt.Errorf("--data-dir: %w", err)
	}
	return nil
}

func (u *up) startControl(ctx context.Context) (err error) {
	o := controlOptions{
		dashboard: dashboardOpen, localDashboard: true,
		dataDir: filepath.Join(u.options.dataDir, "control"), name: "control",
		listen: u.address(7400), admin: u.address(7401), gossip: u.address(7402),
		raftTimeout: store.DefaultRaftTimeout,
	}
	if u.control, err = startControl(ctx, o, u.logger.With("process", "control")); err != nil {
		return err
	}
	u.removeDataDirOnExit()
	u.undo.Add(u.control.undo.Run)
	return nil
}

// removeDataDirOnExit registers the deletion of the data directory, unless the user named the directory.
func (u *up) removeDataDirOnExit() {
	if !u.options.dataDirNamed {
		u.undo.Add(func(context.Context) error { return os.RemoveAll(u.options.dataDir) })
	}
}

func (u *up) startNode(ctx context.Context, i int) error {
	token, err := readSecret("data-dir", filepath.Join(u.options.dataDir, "control", control.JoinTokenFile))
	if err != nil {
		return err
	}
	name := "n" + strconv.Itoa(i+1)
	o := nodeOptions{
		controls: []string{u.control.endpoint}, token: token, name: name, dataDir: filepath.Join(u.options.dataDir, name),
		listen: u.address(u.options.port + i), admin: u.address(7410 + i), gossip: u.address(7946 + i),
		allowFiles: u.options.allowFiles,
		ownPort:    func(listener string) string { return u.listenerAddress(listener, i) },
	}
	p, err := startNode(ctx, o, u.logger.With("process", name))
	if err != nil {
		return err
	}
	u.nodes = append(u.nodes, p)
	return nil
}

// stopNodes stops all nodes concurrently, because each may need the full timeout. Aborted connections are
// not an error in a test cluster.
func (u *up) stopNodes(ctx context.Context) error {
	var stopping sync.WaitGroup
	for _, p := range u.nodes {
		stopping.Go(func() {
			if err := p.undo.Run(ctx); err != nil {
				u.logger.Warn("timed out stopping a node", "error", err)
			}
		})
	}
	stopping.Wait()
	return nil
}

// address returns a loopback address with the given port. With --port 0, the system picks the port.
func (u *up) address(port int) string {
	if u.options.port == 0 {
		port = 0
	}
	return net.JoinHostPort("127.0.0.1", strconv.Itoa(port))
}

// listenerAddress returns the address of a node's additional listener. The nodes share a host, so each needs
// a distinct port.
func (u *up) listenerAddress(listener string, node int) string {
	u.mu.Lock()
	defer u.mu.Unlock()
	at := slices.Index(u.listeners, listener)
	if at < 0 {
		at = len(u.listeners)
		u.listeners = append(u.listeners, listener)
	}
	return u.address(u.options.port + (at+1)*u.options.nodes + node)
}

// waitForNodes waits until every node is connected, so that the initial config rollout includes all of them.
func (u *up) waitForNodes(ctx context.Context) error {
	changed, stop := u.control.control.Status.Watch()
	defer stop()
	for {
		connected := 0
		for _, n := range u.control.control.Status.Nodes().GetNodes() {
			if !n.NodeState().IsOffline() {
				connected++
			}
		}
		if connected >= len(u.nodes) {
			return nil
		}
		select {
		case <-changed:
		case err := <-u.control.failed:
			return err
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (u *up) warn(p source.Problem) {
	if p.Line == 0 { // it concerns the cluster, not a place in the file
		fmt.Fprintf(u.out, "warning: %s\n", p.Message)
		return
	}
	fmt.Fprintf(u.out, "warning: %s:%d: %s: %s\n", p.File, p.Line, p.Path, p.Message)
}

func (u *up) apply(ctx context.Context, document control.Document) error {
	emit := func(e *operatorv1.ApplyEvent) {
		if p := e.GetProblem(); p != nil && p.GetWarning() && !u.demo {
			u.warn(u.source.Locate(config.Problem{Line: int(p.GetLine()), Path: p.GetPath(), Message: p.GetMessage()}))
		}
	}
	options := &operatorv1.ApplyOptions{Message: "pyserve up"}
	result, err := u.control.control.Rollouts.Apply(ctx, "pyserve-up", document, options, emit)
	if err != nil {
		return err
	}
	switch result.GetOutcome() {
	case operatorv1.ApplyOutcome_APPLY_OUTCOME_APPLIED, operatorv1.ApplyOutcome_APPLY_OUTCOME_UNCHANGED:
		return nil
	}
	return fmt.Errorf("config rejected: %s", result.GetReason())
}

// printInstructions prints the addresses and the commands to try.
func (u *up) printInstructions() {
	var b strings.Builder
	nodes := "1 node"
	if len(u.nodes) > 1 {
		nodes = fmt.Sprintf("%d nodes with the same config", len(u.nodes))
	}
	fmt.Fprintf(&b, "PyServe is up: 1 control node, %s.\n\n", nodes)
	first := u.nodes[0].node.ListenAddress()
	for i, p := range u.nodes {
		for at, l := range p.node.Listeners() {
			scheme, name := "http", ""
			if p.node.IsTCPListener(l.GetName()) {
				scheme = "tcp"
			} else if l.GetTls() {
				scheme = "https"
			}
			if at > 0 {
				name = "   " + l.GetName()
			}
			fmt.Fprintf(&b, "  node n%-3d   %s://%s%s\n", i+1, scheme, l.GetListen(), name)
		}
	}
	fmt.Fprintf(&b, "  dashboard   http://%s/\n\nTry these commands in another terminal, in the same directory:\n\n",
		u.control.adminAddress)
	if u.demo {
		fmt.Fprintf(&b, "  curl -i http://%s/api/hello\n", first)
	}
	admin := filepath.Join(u.options.dataDir, "control", control.AdminFile)
	context := ""
	if filepath.Clean(admin) != filepath.Join("data", "control", control.AdminFile) {
		context = " --context " + admin
	}
	fmt.Fprintf(&b, "  %s%s status\n", pyservectl(), context)
	if u.demo {
		fmt.Fprintf(&b, "  WebSocket echo: ws://%s/ws\n", first)
	}
	b.WriteString("\nPress Ctrl-C to stop.\n")
	io.WriteString(u.out, b.String())
}

// pyservectl returns the command that runs pyservectl: its name if it is in PATH, otherwise its path next to
// this executable.
func pyservectl() string {
	self, err := os.Executable()
	if err != nil {
		return "pyservectl"
	}
	beside := filepath.Join(filepath.Dir(self), "pyservectl")
	for _, dir := range filepath.SplitList(os.Getenv("PATH")) {
		if info, err := os.Stat(filepath.Join(dir, "pyservectl")); err == nil && !info.IsDir() {
			return "pyservectl"
		}
	}
	if _, err := os.Stat(beside); err != nil {
		return "pyservectl"
	}
	if here, err := os.Getwd(); err == nil {
		if relative, err := filepath.Rel(here, beside); err == nil && !strings.HasPrefix(relative, "..") {
			return "./" + relative
		}
	}
	return beside
}
