package run

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
)

const (
	// socketFile is in the node's directory, whose lock and mode protect it.
	socketFile = "reload.sock"
	// maxSocketPath is the size of sun_path on macOS; Linux has 108 bytes.
	maxSocketPath = 104
	// socketTimeout bounds each read and write of the server, so that a stopped client delays no apply.
	socketTimeout = 5 * time.Second
	// availabilityTimeout is how long a reload waits for a process that is starting or being upgraded.
	availabilityTimeout = 10 * time.Second
)

// ReloadOptions are the flags of pyserve reload. The client sends them as JSON, and then reads a reloadEvent
// per line. The two programs may be of different releases.
type ReloadOptions struct {
	Yes    bool `json:"yes,omitempty"`
	Detach bool `json:"detach,omitempty"`
}

// reloadEvent is output to print, or the result.
type reloadEvent struct {
	Stdout  string `json:"stdout,omitempty"`
	Stderr  string `json:"stderr,omitempty"`
	Done    bool   `json:"done,omitempty"`
	Refused bool   `json:"refused,omitempty"`
	Error   string `json:"error,omitempty"`
}

// withSocketPath calls use with a path of the socket that fits into a socket address.
func withSocketPath(nodeDir string, use func(path string) error) error {
	if path := filepath.Join(nodeDir, socketFile); len(path) < maxSocketPath {
		return use(path)
	}

	dir, err := os.Open(nodeDir)
	if err != nil {
		return err
	}
	defer dir.Close()
	return use(fmt.Sprintf("/proc/self/fd/%d/%s", dir.Fd(), socketFile))
}

// listenForReloads opens the socket. The caller holds the lock of nodeDir.
func listenForReloads(nodeDir string) (l *net.UnixListener, err error) {
	err = withSocketPath(nodeDir, func(path string) error {
		os.Remove(path) // left by a crash; ListenUnix reports any other cause
		if l, err = net.ListenUnix("unix", &net.UnixAddr{Net: "unix", Name: path}); err != nil {
			return err
		}

		l.SetUnlinkOnClose(false) // path may be temporary
		if err := os.Chmod(path, 0o600); err != nil {
			return errors.Join(err, l.Close())
		}
		return nil
	})
	return l, err
}

// serveReloads passes each client's request to reload, until ctx is done. It then removes the socket.
func serveReloads(
	ctx context.Context, l net.Listener, nodeDir string, reload func(context.Context, *request) error,
) {
	var clients sync.WaitGroup
	defer clients.Wait()
	defer os.Remove(filepath.Join(nodeDir, socketFile))
	clients.Go(func() {
		<-ctx.Done()
		l.Close()
	})

	for {
		conn, err := l.Accept()
		if err == nil {
			clients.Go(func() { serveReload(ctx, conn, reload) })
		} else if backoff.Sleep(ctx, pollInterval) != nil { // the process may be out of descriptors
			return
		}
	}
}

func serveReload(ctx context.Context, conn net.Conn, reload func(context.Context, *request) error) {
	defer conn.Close()
	r := &request{
		stdout: eventWriter{conn, false}, stderr: eventWriter{conn, true}, result: make(chan error, 1),
	}
	conn.SetReadDeadline(time.Now().Add(socketTimeout))
	if json.NewDecoder(io.LimitReader(conn, 4<<10)).Decode(&r.ReloadOptions) != nil {
		return
	}

	err := reload(ctx, r)
	result := reloadEvent{Done: true, Refused: errors.Is(err, report.ErrNegative)}
	if err != nil && !result.Refused {
		result.Error = err.Error()
	}
	sendEvent(conn, result)
}

// sendEvent closes the connection if the client does not read. The apply continues without it.
func sendEvent(conn net.Conn, event reloadEvent) {
	conn.SetWriteDeadline(time.Now().Add(socketTimeout))
	if json.NewEncoder(conn).Encode(event) != nil {
		conn.Close()
	}
}

// eventWriter is the standard output or standard error of a client.
type eventWriter struct {
	conn   net.Conn
	stderr bool
}

func (w eventWriter) Write(p []byte) (int, error) {
	if w.stderr {
		sendEvent(w.conn, reloadEvent{Stderr: string(p)})
	} else {
		sendEvent(w.conn, reloadEvent{Stdout: string(p)})
	}
	return len(p), nil
}

// handleReload passes a request to the config file's loop, and returns its result.
func (p *Process) handleReload(ctx context.Context, r *request) error {
	if p.node.AccessLog != nil {
		p.node.AccessLog.Reopen()
	}

	for deadline := time.Now().Add(availabilityTimeout); ; {
		requests := p.file.requests
		if err := p.unavailable(); err != nil && time.Now().After(deadline) {
			return fmt.Errorf("nothing was changed: %w", err)
		} else if err != nil {
			requests = nil
		}

		select {
		case requests <- r:
			return <-r.result
		case <-time.After(pollInterval):
		case <-ctx.Done():
			return errInterrupted
		}
	}
}

// unavailable returns the reason why the config cannot be applied now, or nil.
func (p *Process) unavailable() error {
	if p.control.Load() == nil {
		if failure := p.controlFailure.Load(); failure != nil {
			return fmt.Errorf("the control node has failed: %w", *failure)
		}
		return errors.New("the control node is starting")
	}
	if p.node.Agent.Control() == "" {
		return errors.New("the node is not connected to a control node; see the log of pyserve run")
	}
	return nil
}
