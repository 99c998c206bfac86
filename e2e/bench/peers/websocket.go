package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/pyserve/pyserve/e2e/bench/harness"
)

// dialWebSocket opens a connection and upgrades it.
func dialWebSocket(t target, path string) (*client, error) {
	conn, err := t.dial()
	if err != nil {
		return nil, err
	}
	c := newClient(conn)
	if err := c.upgrade(path); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return c, nil
}

func (c *client) upgrade(path string) error {
	const key = "dGhlIHNhbXBsZSBub25jZQ==" // the example from RFC 6455
	_, err := fmt.Fprintf(c.conn, "GET %s HTTP/1.1\r\nHost: %s\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"+
		"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: %s\r\n\r\n", path, hostName, key)
	if err != nil {
		return err
	}
	h, err := readHead(c.r)
	if err != nil {
		return fmt.Errorf("read upgrade response: %w", err)
	}
	if !bytes.HasPrefix(h.first, []byte("HTTP/1.1 101 ")) || string(h.accept) != harness.WebSocketAccept([]byte(key)) {
		return fmt.Errorf("unexpected upgrade response %q", h.first)
	}
	return nil
}

// echo sends a masked frame and checks that the server echoes its payload.
func (c *client) echo(frame, want []byte) error {
	if _, err := c.conn.Write(frame); err != nil {
		return err
	}
	c.scratch = append(c.scratch[:0], want...)
	if _, err := io.ReadFull(c.r, c.scratch); err != nil {
		return fmt.Errorf("read echo: %w", err)
	}
	if !bytes.Equal(c.scratch, want) {
		return errors.New("echo mismatch")
	}
	return nil
}

// echoFrames returns the client's frame for an echo, and the frame that the server must return.
func (e exchange) echoFrames() (sent, want []byte) {
	return appendFrame(nil, binaryFrame, []byte{0x5a, 0x17, 0xc3, 0x88}, e.body), appendFrame(nil, binaryFrame, nil, e.body)
}

// echoes is a worker that sends sequential messages over a WebSocket.
func echoes(t target, e exchange, r *recorder) error {
	c, err := dialWebSocket(t, e.path)
	if err != nil {
		return err
	}
	defer c.conn.Close()
	sent, want := e.echoFrames()
	for r.running() {
		began := r.begin()
		if err := c.echo(sent, want); err != nil {
			return err
		}
		r.done(began)
	}
	return nil
}

func openWebSocket(t target, e exchange) (net.Conn, error) {
	c, err := dialWebSocket(t, e.path)
	if err != nil {
		return nil, err
	}
	sent, want := e.echoFrames()
	if err := c.echo(sent, want); err != nil {
		return nil, errors.Join(err, c.conn.Close())
	}
	return c.conn, nil
}
