// Package nodetest provides helpers for testing the node packages: raw backends and clients, and a builder
// for resources. Everything listens on loopback only.
package nodetest

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// ioTimeout is the timeout for all operations on real sockets.
const ioTimeout = time.Minute

// RawBackend is a TCP server that calls a test's function for each connection, in its own goroutine.
type RawBackend struct {
	listener net.Listener
	running  sync.WaitGroup

	mu    sync.Mutex // guards conns
	conns map[net.Conn]struct{}
}

// NewRawBackend starts a server that runs until Close or the end of the test. It closes each connection when
// serve returns.
func NewRawBackend(t testing.TB, serve func(net.Conn)) *RawBackend {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	return NewRawBackendOn(t, l, serve)
}

// NewRawBackendOn is like NewRawBackend, but takes ownership of a listener.
func NewRawBackendOn(t testing.TB, l net.Listener, serve func(net.Conn)) *RawBackend {
	b := &RawBackend{listener: l, conns: make(map[net.Conn]struct{})}
	b.running.Go(func() { b.accept(serve) })
	t.Cleanup(b.Close)
	return b
}

func (b *RawBackend) accept(serve func(net.Conn)) {
	for {
		c, err := b.listener.Accept()
		if err != nil {
			return
		}
		b.mu.Lock()
		if b.conns == nil { // accepted during Close
			b.mu.Unlock()
			c.Close()
			return
		}
		b.conns[c] = struct{}{}
		b.mu.Unlock()
		b.running.Go(func() {
			defer b.forget(c)
			serve(c)
		})
	}
}

func (b *RawBackend) forget(c net.Conn) {
	c.Close()
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.conns, c)
}

// Port returns the port that the server listens on.
func (b *RawBackend) Port() uint32 { return uint32(b.listener.Addr().(*net.TCPAddr).Port) }

// Close simulates a process exit by closing the port and all connections.
func (b *RawBackend) Close() {
	b.listener.Close()
	b.mu.Lock()
	for c := range b.conns {
		c.Close()
	}
	b.conns = nil
	b.mu.Unlock()
	b.running.Wait()
}

// ReadHead reads the head of one message, exactly as it was sent and including the empty line.
func ReadHead(r *bufio.Reader) (string, error) {
	var head strings.Builder
	for {
		line, err := r.ReadString('\n')
		head.WriteString(line)
		if err != nil {
			return head.String(), fmt.Errorf("read head: %w", err)
		}
		if line == "\r\n" {
			return head.String(), nil
		}
	}
}

// Recorder is a backend that sends the same response to every request and records the request heads.
type Recorder struct {
	*RawBackend
	heads chan string
}

// NewRecorder returns a Recorder that sends the raw response. Requests must not have a body.
func NewRecorder(t testing.TB, response string) *Recorder {
	t.Helper()
	heads := make(chan string, 1024)
	r := &Recorder{heads: heads}
	r.RawBackend = NewRawBackend(t, func(c net.Conn) {
		in := bufio.NewReader(c)
		for {
			head, err := ReadHead(in)
			if err != nil {
				return
			}
			heads <- head
			if _, err := io.WriteString(c, response); err != nil {
				return
			}
		}
	})
	return r
}

// Head waits for and returns the next recorded head.
func (r *Recorder) Head(t testing.TB) string {
	t.Helper()
	select {
	case head := <-r.heads:
		return head
	case <-time.After(ioTimeout):
		t.Fatal("the backend received no request")
		return ""
	}
}

// Requests returns the number of recorded heads not yet returned by Head.
func (r *Recorder) Requests() int { return len(r.heads) }

// Exchange sends raw on a new connection and reads until EOF. The request should include "Connection: close".
func Exchange(t testing.TB, address, raw string) string {
	t.Helper()
	c := Dial(t, address)
	defer c.Close()
	if _, err := io.WriteString(c, raw); err != nil {
		t.Fatal(err)
	}
	var response bytes.Buffer
	if _, err := io.Copy(&response, c); err != nil && response.Len() == 0 {
		t.Fatalf("read response: %v", err)
	}
	return response.String()
}

// Dial opens a connection with a deadline, and closes it at the end of the test.
func Dial(t testing.TB, address string) net.Conn {
	t.Helper()
	c, err := net.DialTimeout("tcp", address, ioTimeout)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.SetDeadline(time.Now().Add(ioTimeout)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

// Build creates resources without a config file.
type Build struct{ model.Resources }

// NewBuild returns resources with a listener on a free loopback port.
func NewBuild() *Build {
	return &Build{model.Resources{
		Listener:     &resourcev1.Listener{Host: "127.0.0.1"},
		Certificates: make(map[string]*resourcev1.Certificate),
		Routes:       make(map[string]*resourcev1.Route),
		Pools:        make(map[string]*resourcev1.Pool),
	}}
}

// Route adds a prefix route that strips its path prefix. The route's pool has the same name as the route, one
// backend per loopback port, and no health checks.
func (b *Build) Route(path string, ports ...uint32) *Build {
	pool := &resourcev1.Pool{HealthCheck: &resourcev1.HealthCheck{Type: resourcev1.HealthCheckType_HEALTH_CHECK_TYPE_NONE}}
	for _, port := range ports {
		pool.Backends = append(pool.Backends, &resourcev1.Backend{Host: "127.0.0.1", Port: port, Weight: 1})
	}
	b.Pools[path] = pool
	b.Routes[path] = &resourcev1.Route{Path: path, Match: resourcev1.PathMatch_PATH_MATCH_PREFIX, StripPath: true, Pool: path}
	return b
}

// Listen adds a listener on a free loopback port. If all is set, it also serves routes that name no listener.
func (b *Build) Listen(name string, all bool) *Build {
	if b.FurtherListeners == nil {
		b.FurtherListeners = make(map[string]*resourcev1.Listener)
	}
	b.FurtherListeners[name] = &resourcev1.Listener{Host: "127.0.0.1", Additional: &resourcev1.AdditionalListener{Default: all}}
	return b
}

// Serve enables TLS on the listener.
func (b *Build) Serve(chain, key []byte) *Build {
	b.Certificates[model.CertificateName] = &resourcev1.Certificate{ChainPem: chain, KeyPem: key}
	b.Listener.Certificate = model.CertificateName
	return b
}

// Bundle returns the resources as a bundle.
func (b *Build) Bundle(t testing.TB) *bundle.Bundle {
	t.Helper()
	made, err := bundle.Encode(&b.Resources)
	if err != nil {
		t.Fatal(err)
	}
	return made
}
