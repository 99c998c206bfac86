//go:build linux || darwin

package output

import (
	"bytes"
	"context"
	"io"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// keyPollMillis bounds how long stop waits for the key reader.
const keyPollMillis = 100

// UntilQuitKey returns a context that is canceled when the user presses q, if in is a terminal. The caller must call
// stop, which restores the terminal.
func UntilQuitKey(ctx context.Context, in io.Reader) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	file, ok := in.(*os.File)
	if !ok {
		return ctx, cancel
	}
	fd := int(file.Fd())
	if group, err := unix.IoctlGetInt(fd, unix.TIOCGPGRP); err == nil && group != 0 && group != unix.Getpgrp() {
		return ctx, cancel // changing terminal settings would suspend a background job
	}
	saved, err := unix.IoctlGetTermios(fd, getTermios)
	if err != nil {
		return ctx, cancel
	}
	// Disable line buffering and echo. Unlike raw mode, this preserves Ctrl-C and newline translation.
	unbuffered := *saved
	unbuffered.Lflag &^= unix.ICANON | unix.ECHO
	unbuffered.Cc[unix.VMIN], unbuffered.Cc[unix.VTIME] = 1, 0
	if unix.IoctlSetTermios(fd, setTermios, &unbuffered) != nil {
		return ctx, cancel
	}
	var reader sync.WaitGroup
	reader.Go(func() {
		for keys := make([]byte, 64); ctx.Err() == nil; {
			if n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, keyPollMillis); n <= 0 {
				continue
			}
			n, err := file.Read(keys)
			if err != nil {
				return
			}
			if bytes.ContainsAny(keys[:n], "qQ") {
				cancel()
			}
		}
	})
	return ctx, func() {
		cancel()
		reader.Wait()
		_ = unix.IoctlSetTermios(fd, setTermios, saved) // fails only if the terminal is gone
	}
}
