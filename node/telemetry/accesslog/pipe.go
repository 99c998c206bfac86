package accesslog

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
)

// pipeBuf is PIPE_BUF, the maximum size of an atomic write to a pipe.
const pipeBuf = 4096

// AtomicLen returns the number of bytes to write at once to a shared pipe: as many whole lines as fit in
// PIPE_BUF, and at least one.
func AtomicLen(lines []byte) int {
	if end := bytes.LastIndexByte(lines[:min(len(lines), pipeBuf)], '\n'); end >= 0 {
		return end + 1
	}
	if end := bytes.IndexByte(lines, '\n'); end >= 0 {
		return end + 1
	}
	return len(lines)
}

func isPipe(w io.Writer) bool {
	switch w := w.(type) {
	case *File:
		file, err := w.current()
		return errors.Is(err, errNoReader) || err == nil && isPipe(file)
	case interface{ Stat() (fs.FileInfo, error) }:
		info, err := w.Stat()
		return err == nil && info.Mode()&fs.ModeNamedPipe != 0
	}
	return false
}
