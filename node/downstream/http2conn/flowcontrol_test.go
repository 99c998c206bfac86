package http2conn_test

import (
	"context"
	"net"
	"sync/atomic"
	"testing"

	"golang.org/x/net/http2"

	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
)

func TestHTTP2StalledUploadsDoNotBlockOthers(t *testing.T) {
	const stalled = 100
	var dials atomic.Int32
	all := make(chan struct{})
	b := Mirror(t)
	p := StartWith(t, Settings{Dial: func(ctx context.Context, network, address string) (net.Conn, error) {
		if n := dials.Add(1); n <= stalled {
			if n == stalled {
				close(all)
			}
			<-ctx.Done() // no backend reads the upload
			return nil, ctx.Err()
		}
		return new(net.Dialer).DialContext(ctx, network, address)
	}}, RootSite(b.Port()))
	c := ConnectFrames(t, p)
	if w := c.Server[http2.SettingInitialWindowSize]; w != FirstWindow {
		t.Fatalf("the initial window of a stream is %d bytes", w)
	}
	piece := make([]byte, MaxFrame)
	for i := range uint32(stalled) {
		c.Open(2*i+1, false, Ordinary("POST", "/")...)
		for range FirstWindow / len(piece) {
			c.Sent(c.WriteData(2*i+1, false, piece))
		}
	}
	Wait(t, "all stalled uploads wait for a backend", all)
	const last = 2*stalled + 1
	c.Open(last, false, Ordinary("POST", "/")...)
	c.Sent(c.WriteData(last, true, piece))
	if o := c.Await(last); o.Status != "200" {
		t.Error(o)
	}
}

func TestHTTP2ExceededWindowResetsStream(t *testing.T) {
	p := StartWith(t, Settings{Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
		<-ctx.Done()
		return nil, ctx.Err()
	}}, RootSite(1))
	c := ConnectFrames(t, p)
	c.Open(1, false, Ordinary("POST", "/")...)
	for range FirstWindow/MaxFrame + 1 {
		c.Sent(c.WriteData(1, false, make([]byte, MaxFrame)))
	}
	if o := c.Await(1); o.Reset == nil || *o.Reset != http2.ErrCodeFlowControl {
		t.Error(o)
	}
}
