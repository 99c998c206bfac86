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
	// environment tells a process that it replaces another one, and the number of the descriptor of the connection.
	environment = "PYSERVE_HANDOVER"
	// connection and standardError are descriptors of the new process.
	connection    = 3
	standardError = 4
	// helloTimeout is how long the new program may take to send its first message, before it reads any configuration.
	helloTimeout = 10 * time.Second
	maxLine      = 64 << 10
	// sendBuffer is small, because sockets that wait in it transfer nothing.
	sendBuffer = 16 << 10
)

const helloKind = "hello"

type hello struct {
	Versions []int  `json:"versions"` // of the messages, that the program speaks
	Program  string `json:"program"`  // its own version, for the log
}

// Successor is a new process that is about to replace this one.
type Successor struct {
	*Conn
	// Program is the version of the new program.
	Program  string
	command  *exec.Cmd
	stderr   io.Writer              // receives the output
	output   *os.File               // its standard error, until it calls ReleaseOutput
	lastLine atomic.Pointer[string] // of its standard error
	ended    chan struct{}          // closed when the process has ended and its output is read
}

// Parent is the parent of a new process.
type Parent int

const (
	// ThisProcess learns the exit status of the new process.
	ThisProcess Parent = iota
	// ParentOfThis is for processes of systemd. systemd ends a main process that is not its child without a drain, by SIGKILL, and
	// may not notice that it has crashed.
	ParentOfThis
)

// Start starts a program with arguments and the environment of this process. Until the new process calls ReleaseOutput, its standard error
// goes to stderr, so that Stop knows the last line. Start returns when the new process has sent its version. If ctx ends before that, it
// kills the process.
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
		s.command.SysProcAttr, wait = sibling(), conn.awaitEndOfPeer
	}
	if err := s.run(wait); err != nil {
		conn.Close()
		return nil, err
	}
	theirs.Close() // so that the end of the process ends the connection
	defer context.AfterFunc(ctx, s.kill)()
	if err := s.receiveHello(); err != nil {
		return nil, s.Stop(err)
	}
	return s, nil
}

func withoutHandover(env []string) []string {
	return slices.DeleteFunc(env, func(v string) bool { return strings.HasPrefix(v, environment+"=") })
}

// run starts the process. wait returns when it has ended.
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

// priority is what systemd's journal removes from the beginning of a line.
var priority = regexp.MustCompile(`^<[0-7]>`)

// copyOutput ends when the process ends or calls ReleaseOutput.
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
		return fmt.Errorf("the program does not support a hand-over: no message within %s", helloTimeout)
	case errors.Is(err, io.EOF):
		return err
	case err != nil:
		return fmt.Errorf("the program began with an unknown message: %w", err)
	}
	defer m.Close()
	var h hello
	if err := m.Decode(&h); err != nil || m.Kind != helloKind {
		return fmt.Errorf("the program began with an unknown message: %q", m.Kind)
	}
	if !slices.Contains(h.Versions, Version) {
		return fmt.Errorf("the program %s does not speak version %d of the hand-over, only %v", h.Program, Version, h.Versions)
	}
	s.Program = h.Program
	return nil
}

// PID returns the id of the new process.
func (s *Successor) PID() int { return s.command.Process.Pid }

// Signal sends a signal to the new process.
func (s *Successor) Signal(signal os.Signal) error { return s.command.Process.Signal(signal) }

// Stop ends the new process and waits for its end. cause is the reason. If it is an error of the connection that the end of the process
// explains, Stop returns how the process ended and the last line of its standard error instead.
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
	if s.command.ProcessState == nil { // its parent has it
		return fmt.Errorf("the new process ended: %s", last)
	}
	return fmt.Errorf("the new process ended with %s: %s", s.command.ProcessState, last)
}

// awaitEnd gives a process that has closed the connection a moment to end with its own error.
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
	s.command.Process.Kill()                              // fails only if it has ended
	s.output.SetReadDeadline(time.Now().Add(time.Second)) // its children may keep the pipe open
	s.unix.CloseRead()                                    // and the connection: both calls together end awaitEndOfPeer
	s.unix.CloseWrite()
}
