package http2conn_test

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"strings"
	"sync/atomic"
	"testing"

	"golang.org/x/net/http2"

	"github.com/pyserve/pyserve/node/nodetest"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
	"github.com/pyserve/pyserve/node/wire/socket"
)

// The HTTP/2 server does not wait for requests whose connection is closed. Drain must.
func TestHTTP2DrainWaitsForRequestsOfClosedConnection(t *testing.T) {
	for range 20 {
		const count = 10
		reached := make(chan struct{}, count)
		b, _ := Scripted(t, func(w *Wire) {
			nodetest.ReadHead(w.In)
			reached <- struct{}{}
			Silence(make(chan struct{}))(w)
		})
		p := Start(t, RootSite(b.Port()))
		c := ConnectFrames(t, p)
		for i := range uint32(count) {
			c.Open(2*i+1, true, Ordinary("GET", "/")...)
		}
		for range count {
			<-reached
		}
		c.Conn.Close()
		if err := p.Server.Drain(t.Context()); err != nil {
			t.Fatal(err)
		}
		if n := Metric(t, p, "pyserve_request_failures_total", "route", "/", "class", "client"); n != count {
			t.Fatalf("%v of %d requests had ended", n, count)
		}
	}
}

func TestHTTP2DrainSendsGoAwayAndFinishesStreams(t *testing.T) {
	reached, proceed := make(chan struct{}), make(chan struct{})
	b, _ := Scripted(t, func(w *Wire) {
		w.Request()
		io.WriteString(w, "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nabc")
		close(reached)
		<-proceed
		io.WriteString(w, "def")
	})
	p := Start(t, RootSite(b.Port()))
	c := ConnectFrames(t, p)
	c.Open(1, true, Ordinary("GET", "/")...)
	<-reached
	drained := make(chan error, 1)
	go func() { drained <- p.Server.Drain(t.Context()) }()
	if f := c.Next(http2.FrameGoAway, 0).(*http2.GoAwayFrame); f.ErrCode != http2.ErrCodeNo {
		t.Error(f.ErrCode)
	}
	close(proceed)
	if o := c.Await(1); !o.Ended || !strings.HasSuffix(o.Body, "def") {
		t.Errorf("%v %q", o, o.Body)
	}
	if err := <-drained; err != nil {
		t.Error(err)
	}
	if o := c.Await(3); !o.Closed || o.GoAway != nil {
		t.Errorf("the connection is still open: %v", o)
	}
}

func TestHTTP2DrainClosesIdleConnections(t *testing.T) {
	p := Start(t)
	c := ConnectFrames(t, p)
	c.Open(1, true, Ordinary("OPTIONS", "*")...)
	c.Await(1)
	drained := make(chan error, 1)
	go func() { drained <- p.Server.Drain(t.Context()) }()
	c.Next(http2.FrameGoAway, 0)
	if o := c.Await(3); !o.Closed {
		t.Error(o)
	}
	if err := <-drained; err != nil {
		t.Error(err)
	}
}

func TestHTTP2DrainClosesConnectionsWhenCanceled(t *testing.T) {
	arrived, ended := make(chan struct{}), make(chan struct{})
	b, _ := Scripted(t, func(w *Wire) {
		w.Request()
		close(arrived)
		Silence(ended)(w)
	})
	front, config := Secure(t)
	front.NextProtos, config.NextProtos = []string{"h2"}, []string{"h2"}
	p := StartWith(t, Settings{TLS: front}, RootSite(b.Port()))
	c := NewFramed(t, tls.Client(nodetest.Dial(t, p.Address), config))
	c.Open(1, true, Ordinary("GET", "/")...)
	Wait(t, "the request is at the backend", arrived)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := p.Server.Drain(ctx); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
	Wait(t, "the backend's connection ends", ended)
	if o := c.Await(1); o.Ended || o.Status != "" {
		t.Errorf("the client got a response: %v", o)
	}
}

func TestHTTP2StaleConnectionIsClosedGracefully(t *testing.T) {
	b := nodetest.NewRecorder(t, Sized("ok"))
	p := Start(t, RootSite(b.Port()))
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	var stale atomic.Bool
	done := make(chan struct{})
	go func() {
		defer close(done)
		nc, err := l.Accept()
		if err == nil {
			tcp := socket.New(nc.(*net.TCPConn))
			p.Server.Serve(tcp, tcp, netip.Addr{}, stale.Load)
		}
	}()
	c := NewFramed(t, nodetest.Dial(t, l.Addr().String()))
	c.Open(1, true, Ordinary("GET", "/")...)
	if o := c.Await(1); o.Body != "ok" || len(o.Header["connection"]) > 0 {
		t.Fatal(o)
	}
	stale.Store(true)
	c.Open(3, true, Ordinary("GET", "/")...)
	o := c.Await(3)
	if o.Body != "ok" || len(o.Header["connection"]) > 0 {
		t.Errorf("%v %v", o, o.Header)
	}
	if !o.Leaving {
		c.Next(http2.FrameGoAway, 0)
	}
	Wait(t, "the connection ends", done)
}
