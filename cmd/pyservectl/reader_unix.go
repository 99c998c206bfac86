//go:build unix

package main

import (
	"context"
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

// readerCheck is the poll timeout in milliseconds. It bounds the delay that stop adds to a command's exit.
const readerCheck = 200

// endWithReader cancels cmd's context when its output pipe is closed, as after "| head -1". Otherwise the
// command would notice only on its next write. Call stop when the command returns.
func endWithReader(cmd *cobra.Command) (stop func()) {
	out, ok := cmd.OutOrStdout().(*os.File)
	if !ok {
		return func() {}
	}
	ctx, cancel := context.WithCancel(cmd.Context())
	cmd.SetContext(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for ctx.Err() == nil {
			fds := []unix.PollFd{{Fd: int32(out.Fd())}} // POLLERR and POLLHUP are always reported
			n, err := unix.Poll(fds, readerCheck)
			if err != nil || n == 0 {
				continue
			}
			if hasLeft(fds[0].Revents) {
				cancel()
			}
			return
		}
	}()
	return func() {
		cancel()
		<-ended
	}
}

// hasLeft reports whether a poll event means that the reader is gone. POLLNVAL does not: macOS always
// reports it for terminals and /dev/null.
func hasLeft(event int16) bool { return event&(unix.POLLERR|unix.POLLHUP) != 0 }
