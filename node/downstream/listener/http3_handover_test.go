package listener

import (
	"context"
	"crypto/tls"
	"net"
	"testing"

	"github.com/quic-go/quic-go"
)

// drainSignal is a context that reports when Drain has begun to wait for it.
type drainSignal struct {
	context.Context
	waiting chan struct{}
}

func (c drainSignal) Done() <-chan struct{} {
	select {
	case c.waiting <- struct{}{}:
	default:
	}
	return c.Context.Done()
}

func TestHTTP3HandshakeSurvivesAReplacement(t *testing.T) {
	server, client := quicPair(t)
	before := bindTestHTTP3(t, "before", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}, server, nil, nil)
	inherited, packets := inherit(t, before)
	hold := make(chan struct{})
	inherited.Hold = hold
	after := bindTestHTTP3(t, "after", nil, server, inherited, nil)
	t.Cleanup(func() { after.Drain(context.Background()) })

	// The replacement happens when the client has the server's certificate, and has not sent its Finished message.
	ctx, drained := drainSignal{context.Background(), make(chan struct{}, 1)}, make(chan error, 1)
	client.VerifyConnection = func(tls.ConnectionState) error {
		before.ReadFrom(packets)
		close(hold)
		go func() { drained <- before.Drain(ctx) }()
		select {
		case <-ctx.waiting:
		case err := <-drained:
			drained <- err
		}
		return nil
	}
	c, err := quic.DialAddr(t.Context(), before.Address(), client, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer c.CloseWithError(0, "")
	if got := servedBy(t, c); got != "before" {
		t.Errorf("served by %q, want %q", got, "before")
	}
	c.CloseWithError(0, "")
	if err := <-drained; err != nil {
		t.Errorf("Drain: %v", err)
	}
}
