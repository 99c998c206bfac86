package client

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// maxFollowDelay caps the reconnect backoff.
const maxFollowDelay = 2 * time.Second

// KeepConnected runs a long-lived call until ctx is done, reconnecting to any control node whenever the
// connection is lost. It fails if the first connection attempt fails or the call is rejected.
func (d *Dialer) KeepConnected(ctx context.Context, warnings io.Writer, call func(*Conn) error) error {
	delay := retryDelay
	for connected := false; ; {
		connecting, cancel := d.WithTimeout(ctx)
		c, err := d.Connect(connecting, warnings)
		cancel()
		if err == nil {
			connected, delay = true, retryDelay
			err = call(c)
			c.Close()
			if errors.As(err, new(ConnectionError)) && ctx.Err() == nil {
				d.lastFailed = c.Address
				fmt.Fprintf(warnings, "%v; reconnecting\n", err)
			}
		}
		switch {
		case ctx.Err() != nil:
			return nil // interrupted
		case err == nil || !connected || !errors.As(err, new(ConnectionError)) && !errors.As(err, new(unreachableError)):
			return err
		}
		select {
		case <-time.After(delay):
		case <-ctx.Done():
		}
		delay = min(2*delay, maxFollowDelay)
	}
}

// FollowError is like RPCError but for long-lived calls: any termination other than a rejection counts as a
// lost connection.
func FollowError(err error) error {
	switch status.Code(err) {
	case codes.Canceled, codes.DeadlineExceeded, codes.Aborted:
		return ConnectionError{status.Convert(err).Message()}
	}
	if errors.Is(err, io.EOF) {
		return ConnectionError{"stream closed by the server"}
	}
	return RPCError(err)
}
