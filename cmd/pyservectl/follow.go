package main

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

// keepConnected runs a long-lived call until ctx is done, reconnecting to any control node whenever the
// connection is lost. It fails if the first connection attempt fails or the call is rejected.
func (d *connector) keepConnected(ctx context.Context, warnings io.Writer, call func(*client) error) error {
	delay := retryDelay
	for connected := false; ; {
		connecting, cancel := d.withTimeout(ctx)
		c, err := d.connect(connecting, warnings)
		cancel()
		if err == nil {
			connected, delay = true, retryDelay
			err = call(c)
			c.close()
			if errors.As(err, new(connectionError)) && ctx.Err() == nil {
				d.lastFailed = c.address
				fmt.Fprintf(warnings, "%v; reconnecting\n", err)
			}
		}
		switch {
		case ctx.Err() != nil:
			return nil // interrupted
		case err == nil || !connected || !errors.As(err, new(connectionError)) && !errors.As(err, new(unreachableError)):
			return err
		}
		select {
		case <-time.After(delay):
		case <-ctx.Done():
		}
		delay = min(2*delay, maxFollowDelay)
	}
}

// followError is like rpcError for long-lived calls, where any end other than a rejection counts as a lost
// connection.
func followError(err error) error {
	switch status.Code(err) {
	case codes.Canceled, codes.DeadlineExceeded, codes.Aborted:
		return connectionError{status.Convert(err).Message()}
	}
	if errors.Is(err, io.EOF) {
		return connectionError{"stream closed by the server"}
	}
	return rpcError(err)
}
