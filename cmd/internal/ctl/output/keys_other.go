//go:build !linux && !darwin

package output

import (
	"context"
	"io"
)

// UntilQuitKey reads no keys on this platform; only Ctrl-C ends a watch.
func UntilQuitKey(ctx context.Context, _ io.Reader) (_ context.Context, stop func()) {
	return context.WithCancel(ctx)
}
