package socket

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestSendFileWithAndWithoutPageCache(t *testing.T) {
	want := make([]byte, 3*maxSendFile+5)
	rand.NewChaCha8([32]byte{}).Read(want)
	for name, evict := range map[string]bool{"cached": false, "evicted": true} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "file")
			if err := os.WriteFile(path, want, 0o600); err != nil {
				t.Fatal(err)
			}
			f, err := os.Open(path)
			if err != nil {
				t.Fatal(err)
			}
			defer f.Close()
			if evict {
				f.Sync()
				unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
			}
			c, peer := pair(t)
			var receiver sync.WaitGroup
			receiver.Go(func() {
				if got, err := io.ReadAll(peer); !bytes.Equal(got, want) {
					t.Errorf("received %d bytes, %v, want the file's %d", len(got), err, len(want))
				}
			})
			var cache CacheState
			for offset, size := int64(0), int64(len(want)); offset < size && err == nil; {
				var n int64
				n, err = c.SendFile(nil, f, offset, size-offset, &cache)
				offset += n
			}
			c.Close()
			if receiver.Wait(); err != nil {
				t.Error(err)
			}
		})
	}
}

// The check fails beyond the end of the file, as it does for a page that is not cached.
func TestSendFileRemembersCacheMiss(t *testing.T) {
	f, err := os.CreateTemp(t.TempDir(), "")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	f.WriteString("short")
	c, _ := pair(t)
	var cache CacheState
	if n, err := c.SendFile(nil, f, 0, 100, &cache); n != 5 || cache != CacheCold {
		t.Errorf("SendFile = %d, %v with state %d, want 5 and CacheCold", n, err, cache)
	}
}

// Offsets beyond the end of the file stand for pages that are not cached.
func TestProbe(t *testing.T) {
	f, err := os.CreateTemp(t.TempDir(), "")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	f.WriteString("short")

	const cached, missing = 0, 100
	file := int(f.Fd())
	hit := CacheProbed
	if !isCached(file, cached) { // the file system lacks RWF_NOWAIT
		hit = CacheCold
	}

	for _, c := range []struct {
		state       CacheState
		first, last int64
		want        CacheState
	}{
		{CacheUnknown, cached, cached, hit},
		{CacheUnknown, missing, cached, CacheCold},
		{CacheUnknown, cached, missing, CacheCold},
		{CacheProbed, missing, cached, hit}, // the first byte is not probed
		{CacheProbed, cached, missing, CacheCold},
		{CacheCold, cached, cached, CacheCold},
		{CacheHot, missing, missing, CacheHot},
	} {
		if got := probe(c.state, file, c.first, c.last); got != c.want {
			t.Errorf("probe(state %d, %d, %d) = %d, want %d", c.state, c.first, c.last, got, c.want)
		}
	}
}

func TestSendFileWaitsOnAFullSocket(t *testing.T) {
	f, err := os.CreateTemp(t.TempDir(), "")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if err := f.Truncate(1 << 30); err != nil {
		t.Fatal(err)
	}

	for name, c := range map[string]struct {
		interrupt func(c *Conn, peer io.Closer)
		timeout   bool
	}{
		"deadline":    {func(c *Conn, _ io.Closer) { c.SetWriteDeadline(time.Unix(1, 0)) }, true},
		"peer resets": {func(_ *Conn, peer io.Closer) { peer.Close() }, false},
	} {
		t.Run(name, func(t *testing.T) {
			conn, peer := pair(t)
			full := make(chan struct{})
			var interrupter sync.WaitGroup
			interrupter.Go(func() {
				<-full
				c.interrupt(conn, peer)
			})
			signal := sync.OnceFunc(func() { close(full) })

			cache := CacheHot
			var err error
			for offset, n := int64(0), int64(0); err == nil; offset += n {
				if n, err = conn.SendFile(nil, f, offset, maxSendFile, &cache); n < maxSendFile {
					signal()
				}
			}
			interrupter.Wait()
			if err == io.EOF || errors.Is(err, os.ErrDeadlineExceeded) != c.timeout {
				t.Errorf("SendFile failed with %v, want a timeout: %v", err, c.timeout)
			}
		})
	}
}
