package cache

import (
	"bytes"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pyserve/pyserve/cluster/testenv"
	"github.com/pyserve/pyserve/node/budget"
)

// popularize stores a response if necessary, and reports whether enough hits move it to a file.
func popularize(s *Store, url string, size int64) (inFile bool) {
	if !isStored(s, url) {
		download(s, url, size, size).Reset()
	}
	for range fileAfterHits + 1 {
		request := hit(s, url)
		f, _, _ := request.reader.File()
		inFile = f != nil
		request.Reset()
	}
	return inFile
}

func TestBodyInFileIsHeldOnce(t *testing.T) {
	const size = 1 << 20
	memory := budget.New(1<<30, budget.DefaultCap)
	s := NewStore(memory, nil)
	download(s, "/", size, size).Reset()
	before := s.Stats().Bytes

	slow := hit(s, "/")
	if !popularize(s, "/", size) {
		t.Fatal("the body has no file")
	}
	if got := s.Stats().Bytes; got != before+size {
		t.Errorf("while a request holds the heap copy: %d bytes, want %d", got, before+size)
	}

	slow.Reset()
	if got := s.Stats().Bytes; got != before {
		t.Errorf("afterwards: %d bytes, want %d", got, before)
	}
	if got := memory.CachedOnHeap(); got != before-size {
		t.Errorf("%d bytes count as heap, want %d", got, before-size)
	}
	wantNoLeaks(t, s)
}

func TestFileLimits(t *testing.T) {
	for name, c := range map[string]struct {
		size, limit   int64
		maxOpen, want int
	}{
		"small bodies": {minFileBody - 1, 64 << 20, 100, 0},
		"descriptors":  {minFileBody, 64 << 20, 3, 3},
		"bytes":        {minFileBody, 5 * fileShare * minFileBody, 100, 5},
	} {
		s := newTestStore()
		s.maxBytes.Store(c.limit)
		s.files.maxOpen = c.maxOpen
		got := 0
		for i := range 10 {
			if popularize(s, fmt.Sprint(i), c.size) {
				got++
			}
		}
		if got != c.want {
			t.Errorf("%s: %d bodies have files, want %d", name, got, c.want)
		}
		wantNoLeaks(t, s)
	}
}

func TestIdleBodyGivesUpItsFile(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		s := newTestStore()
		s.files.maxOpen = 2
		done := make(chan struct{})
		go s.Run(done)
		popularize(s, "idle", minFileBody)

		for minute, want := range []bool{false, false, true} {
			if !popularize(s, "busy", minFileBody) {
				t.Errorf("minute %d: the busy body has no file", minute)
			}
			if got := popularize(s, "new", minFileBody); got != want {
				t.Errorf("minute %d: the new body has a file = %t, want %t", minute, got, want)
			}
			time.Sleep(fileIdleTime)
			synctest.Wait()
		}
		if !isStored(s, "idle") {
			t.Error("the idle body was dropped")
		}

		close(done)
		synctest.Wait()
		if s.files.open != 0 {
			t.Errorf("%d files are open after Run", s.files.open)
		}
		wantNoLeaks(t, s)
	})
}

func TestFileIsClosedAfterTheLockIsReleased(t *testing.T) {
	s := newTestStore()
	popularize(s, "/", minFileBody)
	sh := s.shardOf([]byte("/"))

	sh.mu.Lock()
	f := sh.oldest.body.file
	sh.remove(sh.oldest)
	if _, err := f.Stat(); err != nil {
		t.Errorf("under the lock: %v", err)
	}
	sh.unlock()
	if _, err := f.Stat(); err == nil {
		t.Error("the file is still open")
	}
}

func TestDeniedMemoryFilesAreLoggedOnce(t *testing.T) {
	var log bytes.Buffer
	s := NewStore(nil, slog.New(slog.NewTextHandler(&log, nil)))
	attempts := 0
	s.createFile = func([]byte) (*os.File, []byte, error) {
		attempts++
		return nil, nil, os.NewSyscallError("memfd_create", syscall.EPERM)
	}

	for range 2 {
		for i := range 3 {
			if popularize(s, fmt.Sprint(i), minFileBody) {
				t.Error("a body has a file")
			}
		}
		s.reclaimFiles()
	}
	if attempts != 2 {
		t.Errorf("%d attempts, want one in each of 2 periods", attempts)
	}
	if strings.Count(log.String(), "memfd_create: operation not permitted") != 1 {
		t.Errorf("got log %q, want one warning with the cause", &log)
	}

	s.createFile = createMemoryFile
	if !popularize(s, "0", minFileBody) {
		t.Error("the store did not recover")
	}
	wantNoLeaks(t, s)
}
