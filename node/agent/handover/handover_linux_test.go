package handover

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.uber.org/goleak"
)

// TestMain also serves as the entry point of the successor process.
func TestMain(m *testing.M) {
	if _, ok := os.LookupEnv(environment); ok {
		os.Exit(successor(os.Args[1]))
	}
	goleak.VerifyTestMain(m)
}

// successor is the new process. It echoes what it receives.
func successor(mode string) int {
	c, err := Predecessor("2.0")
	if err != nil {
		io.WriteString(os.Stderr, err.Error())
		return 1
	}
	if _, ok := os.LookupEnv(environment); ok {
		return 4 // its children would mistake it for a handover
	}
	if mode == "parent" {
		c.Send(mode, os.Getppid())
	}
	for {
		m, err := c.Receive()
		if err != nil {
			return 0
		}
		if mode == "fails" {
			io.WriteString(os.Stderr, "first line\n<3>no config\n\n") // with a journald priority prefix
			return 3
		}
		var body string
		if m.Decode(&body) != nil {
			return 5
		}
		for _, f := range m.Files {
			io.WriteString(f, body)
		}
		m.Close()
		if c.Send(m.Kind, len(m.Files)) != nil {
			return 6
		}
	}
}

func start(t *testing.T, mode string) *Successor {
	t.Helper()
	return startWith(t, mode, ThisProcess)
}

func startWith(t *testing.T, mode string, parent Parent) *Successor {
	t.Helper()
	s, err := Start(t.Context(), os.Args[0], []string{mode}, parent, os.Stderr)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestMessagesCarryDescriptors(t *testing.T) {
	s := start(t, "echoes")
	defer s.Stop(errors.New("the test has ended"))
	if s.Program != "2.0" {
		t.Errorf("the new program is %q", s.Program)
	}
	for _, size := range []int{0, 1, 1 << 20} {
		read, write, err := os.Pipe()
		if err != nil {
			t.Fatal(err)
		}
		received := make(chan []byte)
		go func() {
			all, _ := io.ReadAll(read)
			received <- all
		}()
		fd, err := Descriptor(write)
		if err != nil {
			t.Fatal(err)
		}
		body := strings.Repeat("x", size)
		if err := s.Send("text", body, fd); err != nil {
			t.Fatal(err)
		}
		write.Close()
		if got := <-received; !bytes.Equal(got, []byte(body)) {
			t.Errorf("the new process wrote %d bytes to the descriptor, want %d", len(got), size)
		}
		read.Close()
		m, err := s.Receive()
		var files int
		if err == nil {
			err = m.Decode(&files)
		}
		if err != nil || m.Kind != "text" || files != 1 {
			t.Errorf("%+v %v: %d files arrived", m, err, files)
		}
	}
}

func TestFailureOfNewProcess(t *testing.T) {
	s := start(t, "fails")
	if err := s.Send("text", ""); err != nil {
		t.Fatal(err)
	}
	_, err := s.Receive()
	if err := s.Stop(err); err == nil || err.Error() != "new process exited with exit status 3: no config" {
		t.Errorf("the reason is %v", err)
	}
}

// systemd drains the main process only if it is systemd's child.
func TestParentOfNewProcess(t *testing.T) {
	for parent, pid := range map[Parent]int{ThisProcess: os.Getpid(), ParentOfThis: os.Getppid()} {
		s := startWith(t, "parent", parent)
		m, err := s.Receive()
		var got int
		if err == nil {
			err = m.Decode(&got)
		}
		if err != nil || got != pid {
			t.Errorf("the parent of the new process is %d, %v, want %d", got, err, pid)
		}
		cause := errors.New("the test has ended")
		if err := s.Stop(cause); err != cause {
			t.Errorf("Stop returned %v", err)
		}
	}
}

func TestFailureOfSibling(t *testing.T) {
	s := startWith(t, "fails", ParentOfThis)
	if err := s.Send("text", ""); err != nil {
		t.Fatal(err)
	}
	_, err := s.Receive()
	if err := s.Stop(err); err == nil || err.Error() != "new process exited: no config" {
		t.Errorf("the reason is %v", err)
	}
}

// The program may have been started by a script that also holds the connection.
func TestStopDoesNotWaitForChildren(t *testing.T) {
	started := filepath.Join(t.TempDir(), "started")
	if err := syscall.Mkfifo(started, 0o600); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() {
		_, err := Start(ctx, "/bin/sh", []string{"-c", "sleep 60 2>/dev/null & echo $! >" + started + "; wait"}, ParentOfThis, os.Stderr)
		ended <- err
	}()
	text, err := os.ReadFile(started)
	if err != nil {
		t.Fatal(err)
	}
	child, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		t.Fatal(err)
	}
	cancel()
	select {
	case <-ended:
	case <-time.After(30 * time.Second):
		t.Error("Start waits for a child of the script")
		defer func() { <-ended }()
	}
	syscall.Kill(child, syscall.SIGKILL)
}

// TestDescriptorKeepsMode checks that both processes can keep using a socket.
func TestDescriptorKeepsMode(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	fd, err := Descriptor(l.(*net.TCPListener))
	if err != nil {
		t.Fatal(err)
	}
	flags, _, errno := syscall.Syscall(syscall.SYS_FCNTL, uintptr(fd), syscall.F_GETFL, 0)
	if errno != 0 || flags&syscall.O_NONBLOCK == 0 {
		t.Errorf("flags %#x, %v: the socket blocks", flags, errno)
	}
}

func TestForeignVariable(t *testing.T) {
	t.Setenv(environment, "x")
	if c, err := Predecessor(""); c != nil || err == nil {
		t.Errorf("%v, %v", c, err)
	}
}

// TestPartialMessage lets a message time out while the receiver is busy. The receiver must not mistake the
// next message for its remainder.
func TestPartialMessage(t *testing.T) {
	ours, theirs, err := socketPair()
	if err != nil {
		t.Fatal(err)
	}
	from, err := newConn(ours)
	if err != nil {
		t.Fatal(err)
	}
	defer from.Close()
	to, err := newConn(theirs)
	if err != nil {
		t.Fatal(err)
	}
	defer to.Close()
	from.SetDeadline(time.Now().Add(10 * time.Millisecond))
	if err := from.Send("large", strings.Repeat("a", maxMessage/2)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatalf("%v, want a timeout", err)
	}
	from.SetDeadline(time.Time{})
	go io.Copy(io.Discard, to.unix)
	if err := from.Send("next", nil); err == nil {
		t.Error("another message was sent")
	}
}
