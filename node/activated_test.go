package node

import (
	"bytes"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/nodetest"
	"github.com/pyserve/pyserve/node/nodetest/porttest"
)

// A client that connects while a node restarts is served by the next process, since systemd keeps the socket open.
func TestClientsWaitWhileActivatedNodeRestarts(t *testing.T) {
	systemd, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	address := systemd.Addr().String()
	backend := textBackend(t, "served")
	start := func() *Node {
		return newNode(t, Options{Listen: address, Activated: []*net.TCPListener{duplicate(t, systemd)}})
	}

	first := start()
	apply(t, first, 1, nodetest.NewBuild().Route("/", backend))
	wantBody(t, "http://"+address+"/a", "served /a")
	stop(first, 200*time.Millisecond)
	waiting := nodetest.Dial(t, address)
	fmt.Fprintf(waiting, "GET /b HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")

	apply(t, start(), 1, nodetest.NewBuild().Route("/", backend))
	response := make([]byte, 12)
	if _, err := waiting.Read(response); err != nil || string(response) != "HTTP/1.1 200" {
		t.Errorf("the client that waited got %q, %v", response, err)
	}
}

// The kernel queues connections on an unused socket, so its clients would hang silently.
func TestUnusedActivatedSocketIsReported(t *testing.T) {
	systemd, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	var log bytes.Buffer
	n := newNode(t, Options{
		Activated: []*net.TCPListener{duplicate(t, systemd)},
		Logger:    slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn})),
	})
	port, other, third := uint32(systemd.Addr().(*net.TCPAddr).Port), uint32(porttest.Free(t)), uint32(porttest.Free(t))
	backend := textBackend(t, "served")
	for i, step := range []struct {
		port     uint32
		warnings int
	}{{other, 1}, {other, 1}, {port, 1}, {third, 2}} {
		b := nodetest.NewBuild().Route("/", backend)
		b.Listener.Port = step.port
		apply(t, n, uint64(i+1), b)
		if got := strings.Count(log.String(), "address="+systemd.Addr().String()); got != step.warnings {
			t.Errorf("after revision %d, %d warnings, want %d: %s", i+1, got, step.warnings, &log)
		}
	}
}

// The socket stays in use for its address, so a node must be able to return to it.
func TestActivatedSocketIsReused(t *testing.T) {
	systemd, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	port, other := uint32(systemd.Addr().(*net.TCPAddr).Port), uint32(porttest.Free(t))
	n := newNode(t, Options{Activated: []*net.TCPListener{duplicate(t, systemd)}})
	backend := textBackend(t, "served")
	for i, p := range []uint32{port, other, port} {
		b := nodetest.NewBuild().Route("/", backend)
		b.Listener.Port = p
		apply(t, n, uint64(i+1), b)
		wantBody(t, fmt.Sprintf("http://127.0.0.1:%d/a", p), "served /a")
	}
}

func TestOtherAddressOfActivatedPort(t *testing.T) {
	systemd, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer systemd.Close()
	n := newNode(t, Options{Activated: []*net.TCPListener{duplicate(t, systemd)}})
	b := nodetest.NewBuild().Route("/", textBackend(t, "served"))
	b.Listener.Port = uint32(systemd.Addr().(*net.TCPAddr).Port)
	want := "the systemd socket unit listens on " + systemd.Addr().String()
	for range 2 { // at the start, and while the node uses the socket
		b.Listener.Host = ""
		if _, err := n.Prepare(release(1), b.Bundle(t)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("the reason is %v, want %s", err, want)
		}
		b.Listener.Host = "127.0.0.1"
		apply(t, n, 1, b)
	}
}

func duplicate(t *testing.T, l net.Listener) *net.TCPListener {
	t.Helper()
	file, err := l.(*net.TCPListener).File()
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	copied, err := net.FileListener(file)
	if err != nil {
		t.Fatal(err)
	}
	return copied.(*net.TCPListener)
}

func TestAddressOfActivatedSocket(t *testing.T) {
	for bound, addresses := range map[string]map[string]bool{
		"127.0.0.1:0": {"127.0.0.1": true, "127.0.0.2": false, "": false, "0.0.0.0": false, "localhost": false},
		":0":          {"127.0.0.1": false, "": true, "0.0.0.0": true, "::": true},
	} {
		l, err := net.Listen("tcp", bound)
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		_, port, _ := net.SplitHostPort(l.Addr().String())
		for host, want := range addresses {
			if got := isAddressOf(net.JoinHostPort(host, port), l.(*net.TCPListener)); got != want {
				t.Errorf("a socket on %s is used for %q: %v, want %v", bound, host, got, want)
			}
			if isAddressOf(net.JoinHostPort(host, "1"), l.(*net.TCPListener)) {
				t.Errorf("a socket on %s is used for port 1", l.Addr())
			}
		}
	}
}
