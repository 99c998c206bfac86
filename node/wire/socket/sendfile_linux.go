package socket

import (
	"errors"
	"io"
	"os"
	"runtime"
	"sync"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// maxSendFile is the maximum number of bytes per sendfile call. Only the ends of the ranges are
// checked against the page cache, so this limit bounds the stall if the bytes in between are not cached.
// It equals Linux's default limit for a send buffer, so one call can fill the buffer.
const maxSendFile = 4 << 20

// fileTransfer holds the arguments and results of a SendFile callback.
type fileTransfer struct {
	callback      func(fd uintptr) (done bool)
	head          []byte
	file          int
	offset, limit int64
	hot           bool
	mayBeFull     bool // the previous range was probably cut short by a full send buffer
	n             int
	errno         syscall.Errno
}

var fileTransfers = sync.Pool{New: func() any {
	t := new(fileTransfer)
	t.callback = t.try
	return t
}}

// SendFile writes all of head, followed by 1 to limit bytes of f from offset, and returns the number of file
// bytes written. It does not change f's position. The error is io.EOF at the end of the file, or
// [errors.ErrUnsupported] if only head was written and the file must be copied instead.
//
// If the data is in the page cache, the call bypasses the Go scheduler, like the other socket calls. *cache
// starts as CacheUnknown or CacheHot, and is shared by the calls that send consecutive ranges.
func (c *Conn) SendFile(head []byte, f *os.File, offset, limit int64, cache *CacheState) (int64, error) {
	t := fileTransfers.Get().(*fileTransfer)
	defer fileTransfers.Put(t)
	t.head, t.file, t.offset, t.limit = head, int(f.Fd()), offset, min(limit, maxSendFile)
	*cache = probe(*cache, t.file, offset, offset+t.limit-1)
	t.hot = *cache != CacheCold
	t.mayBeFull = len(head) == 0
	err := c.writeFunc(t.callback)
	runtime.KeepAlive(f)
	t.head = nil
	switch errno := t.errno; {
	case err != nil:
		return 0, err
	case errno == unix.EINVAL, errno == unix.ENOSYS, errno == unix.EOPNOTSUPP:
		return 0, errors.ErrUnsupported
	case errno != 0:
		return 0, c.opError("sendfile", errno)
	case t.n == 0:
		return 0, io.EOF
	}
	return int64(t.n), nil
}

func (t *fileTransfer) try(fd uintptr) (done bool) {
	// On a full socket, sendfile reads 16 pages from the page cache before it fails. Polling is cheaper.
	if t.mayBeFull {
		t.mayBeFull = false
		if pending, ok := Poll(fd, unix.POLLOUT); ok && pending == 0 {
			return false
		}
	}

	for len(t.head) > 0 {
		if t.n, t.errno = WriteMore(fd, t.head); t.errno != 0 {
			return t.errno != unix.EAGAIN
		}
		t.head = t.head[t.n:]
	}
	for t.errno = unix.EINTR; t.errno == unix.EINTR; {
		if t.hot && unsafe.Sizeof(fd) == 8 { // on 32-bit systems, SYS_SENDFILE takes a 32-bit offset
			n, _, errno := syscall.RawSyscall6(unix.SYS_SENDFILE, fd, uintptr(t.file), uintptr(unsafe.Pointer(&t.offset)),
				uintptr(t.limit), 0, 0)
			t.n, t.errno = int(n), errno
			continue
		}
		n, err := unix.Sendfile(int(fd), t.file, &t.offset, int(t.limit))
		t.n = n
		t.errno, _ = err.(syscall.Errno)
	}
	return t.errno != unix.EAGAIN
}

// probe returns the state of a transfer whose next range is from first to last, inclusive. A miss is
// final, because the probe itself may have loaded the probed pages.
func probe(state CacheState, file int, first, last int64) CacheState {
	if state == CacheHot || state == CacheCold {
		return state
	}

	// A later range starts within the previous range or directly after it, so one probe suffices.
	if state == CacheUnknown && !isCached(file, first) {
		return CacheCold
	}
	if !isCached(file, last) {
		return CacheCold
	}
	return CacheProbed
}

// isCached reports whether the byte at offset can be read without waiting for the disk. It returns false if the file
// system cannot tell.
func isCached(file int, offset int64) bool {
	var b byte
	part := unix.Iovec{Base: &b, Len: 1}
	n, _, errno := syscall.RawSyscall6(unix.SYS_PREADV2,
		uintptr(file), uintptr(unsafe.Pointer(&part)), 1, uintptr(offset), uintptr(offset>>32), unix.RWF_NOWAIT)
	return errno == 0 && n == 1
}
