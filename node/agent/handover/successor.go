package handover

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"
)

const (
	// environment is the variable that passes the connection's descriptor number to the new process.
	environment = "PYSERVE_HANDOVER"
	// connection and standardError are descriptor numbers in the new process.
	connection    = 3
	standardError = 4
	// helloTimeout is the timeout for the new process's first message, which it sends before reading any
	// config.
	helloTimeout = 10 * time.Second
	maxLine      = 64 << 10
	// sendBuffer is the handover socket's send buffer size. It is small because a client connection that is
	// queued in the buffer is served by neither process.
	sendBuffer = 16 << 10
)

const helloKind = "hello"

type hello struct {
	Versions []int  `json:"versions"` // supported protocol versions
	Program  string `json:"program"`  // binary version, for the log
}

// Successor is a new process that is about to replace this one.
type Successor struct {
	*Conn
	// Program is the new binary's version.
	Program  string
	command  *exec.Cmd
	stderr   io.Writer              // receives the copied output
	output   *os.File               // pipe from the process's standard error, until ReleaseOutput
	lastLine atomic.Pointer[string] // last line of output
	ended    chan struct{}          // closed once the process has exited and its output is drained
}

// Parent selects the parent of the new process.
type Parent int

const (
	// ThisProcess starts the successor as a child of this process, so that its exit status is available.
	ThisProcess Parent = iota
	// ParentOfThis starts the successor as a sibling process, for use under systemd. If a service's main process
	// is not a child of systemd, systemd kills it without a drain and may fail to detect a crash.
	ParentOfThis
)

// Start runs program with the given arguments and this process's environment, and waits for its hello. Until
// the new process calls ReleaseOutput, its standard error is copied to stderr, so that Stop can report the
// last line. If ctx is done before the hello, Start kills the process.
func Start(ctx context.Context, program string, arguments []string, parent Parent, stderr io.Writer) (*Successor, error) {
	ours, theirs, err := socketPair()
	if err != nil {
		return nil, err
	}
	defer theirs.Close()
	conn, err := newConn(ours)
	if err != nil {
		return nil, err
	}
	if err := conn.unix.SetWriteBuffer(sendBuffer); err != nil {
		conn.Close()
		return nil, err
	}
	s := &Successor{Conn: conn, command: exec.Command(program, arguments...), stderr: stderr, ended: make(chan struct{})}
	s.command.Env = append(withoutHandover(os.Environ()), fmt.Sprintf("%s=%d", environment, connection))
	s.command.Stdin, s.command.Stdout = os.Stdin, os.Stdout
	s.command.ExtraFiles = []*os.File{theirs, os.Stderr}
	wait := func() { s.command.Wait() }
	if parent == ParentOfThis {
		s.command.SysProcAttr, wait = sibling(), conn.awaitPeerClose
	}
	if err := s.run(wait); err != nil {
		conn.Close()
		return nil, err
	}
	theirs.Close() // so that the process's exit closes the connection
	defer context.AfterFunc(ctx, s.kill)()
	if err := s.receiveHello(); err != nil {
		return nil, s.Stop(err)
	}
	return s, nil
}

func withoutHandover(env []string) []string {
	return slices.DeleteFunc(env, func(v string) bool { return strings.HasPrefix(v, environment+"=") })
}

// run starts the new process. The wait callback must block until that process exits.
func (s *Successor) run(wait func()) error {
	output, input, err := os.Pipe()
	if err != nil {
		return err
	}
	s.command.Stderr = input
	err = s.command.Start()
	input.Close()
	if err != nil {
		output.Close()
		if errors.Is(err, syscall.ETXTBSY) {
			err = fmt.Errorf("%w: the file is still being written", err)
		}
		return err
	}
	s.output = output
	go func() {
		defer close(s.ended)
		s.copyOutput()
		wait()
	}()
	return nil
}

// priority matches the journald priority prefix of a line.
var priority = regexp.MustCompile(`^<[0-7]>`)

// copyOutput copies standard error until the process exits or calls ReleaseOutput.
func (s *Successor) copyOutput() {
	defer s.output.Close()
	lines := bufio.NewReaderSize(s.output, maxLine)
	for {
		line, err := lines.ReadSlice('\n')
		s.stderr.Write(line)
		if text := strings.TrimSpace(priority.ReplaceAllString(string(line), "")); text != "" {
			s.lastLine.Store(&text)
		}
		if err != nil && !errors.Is(err, bufio.ErrBufferFull) {
			return
		}
	}
}

func (s *Successor) receiveHello() error {
	s.SetDeadline(time.Now().Add(helloTimeout))
	defer s.SetDeadline(time.Time{})
	m, err := s.Receive()
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return fmt.Errorf("new binary does not support handover: no message within %s", helloTimeout)
	case errors.Is(err, io.EOF):
		return err
	case err != nil:
		return fmt.Errorf("unexpected first message from the new process: %w", err)
	}
	defer m.Close()
	var h hello
	if err := m.Decode(&h); err != nil || m.Kind != helloKind {
		return fmt.Errorf("unexpected first message from the new process: %q", m.Kind)
	}
	if !slices.Contains(h.Versions, Version) {
		return fmt.Errorf("new binary %s does not support handover version %d (supported: %v)",
			h.Program, Version, h.Versions)
	}
	s.Program = h.Program
	return nil
}

// PID returns the new process's ID.
func (s *Successor) PID() int { return s.command.Process.Pid }

// Signal sends a signal to the new process.
func (s *Successor) Signal(signal os.Signal) error { return s.command.Process.Signal(signal) }

// Stop kills the new process, waits for it and returns cause. If cause indicates that the process exited,
// Stop returns its exit status and last line of output instead.
func (s *Successor) Stop(cause error) error {
	byItself := errors.Is(cause, io.EOF) || errors.Is(cause, syscall.EPIPE)
	if byItself {
		s.awaitEnd()
	} else {
		s.kill()
	}
	<-s.ended
	s.Conn.Close()
	if !byItself {
		return cause
	}
	last := "no output"
	if line := s.lastLine.Load(); line != nil {
		last = *line
	}
	if s.command.ProcessState == nil { // only the parent can get the exit status
		return fmt.Errorf("new process exited: %s", last)
	}
	return fmt.Errorf("new process exited with %s: %s", s.command.ProcessState, last)
}

// awaitEnd waits for a new process that closed the connection to exit, so that it can report its error. It kills
// the process after helloTimeout.
func (s *Successor) awaitEnd() {
	timer := time.NewTimer(helloTimeout)
	defer timer.Stop()
	select {
	case <-s.ended:
	case <-timer.C:
		s.kill()
	}
}

func (s *Successor) kill() {
	s.command.Process.Kill()                              // fails only if it has exited
	s.output.SetReadDeadline(time.Now().Add(time.Second)) // its children may keep the pipe open
	// Child processes may also hold the connection open. Shutting down both directions unblocks awaitPeerClose.
	s.unix.CloseRead()
	s.unix.CloseWrite()
}
