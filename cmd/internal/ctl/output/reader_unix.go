//go:build unix

package output

import (
	"context"
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
)

// pollTimeout is the poll timeout in milliseconds. It bounds the delay that stop adds to a command's exit.
const pollTimeout = 200

// CancelOnClosedPipe cancels cmd's context when its output pipe is closed, as after "| head -1". Otherwise the
// command would notice only on its next write. Call stop when the command returns.
func CancelOnClosedPipe(cmd *cobra.Command) (stop func()) {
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
			n, err := unix.Poll(fds, pollTimeout)
			if err != nil || n == 0 {
				continue
			}
			if isPipeClosed(fds[0].Revents) {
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

// isPipeClosed reports whether a poll event means that the reader is gone. POLLNVAL does not: macOS always
// reports it for terminals and /dev/null.
func isPipeClosed(event int16) bool { return event&(unix.POLLERR|unix.POLLHUP) != 0 }
