package accesslog

import (
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

// workerEntry returns a worker's i-th entry. Its timestamp and length differ from its neighbors'.
func workerEntry(worker, i int) *Entry {
	e := typicalEntry()
	e.Time = e.Time.Add(time.Duration(worker+i/3) * time.Second)
	e.Target = fmt.Appendf(nil, "/worker/%d/%d/%s", worker, i, strings.Repeat("é\n", (i*37+worker)%90))
	return &e
}

// TestManyCores logs from 32 cores into a queue that wraps around, while the file is rotated.
func TestManyCores(t *testing.T) {
	const workers, entries = 32, 100
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(workers))
	for name, format := range map[string]Format{"text": Text, "json": JSON} {
		t.Run(name, func(t *testing.T) {
			path := filepath.Join(t.TempDir(), "log")
			l := newLog(t, Options{Writer: openFile(t, path), Format: format, Queue: 256 << 10})
			var logging sync.WaitGroup
			for worker := range workers {
				logging.Go(func() {
					for i := range entries {
						l.Log(workerEntry(worker, i))
						if worker == 0 && i == entries/2 {
							if err := os.Rename(path, path+".1"); err != nil {
								t.Error(err)
							}
							l.Reopen()
						}
						runtime.Gosched()
					}
				})
			}
			logging.Wait()
			closeLog(t, l)

			if sum := l.Written() + l.Dropped(); sum != workers*entries {
				t.Errorf("%d entries written or dropped, want %d", sum, workers*entries)
			}
			var lines uint64
			var next [workers]int
			for _, file := range []string{path + ".1", path} {
				lines += checkWorkerLines(t, file, format, next[:])
			}
			if lines != l.Written() {
				t.Errorf("%d lines, want %d", lines, l.Written())
			}
		})
	}
}

// checkWorkerLines checks that a file's lines are intact and in each worker's order, and returns their number.
func checkWorkerLines(t *testing.T, path string, format Format, next []int) (lines uint64) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	f := newFormatter(format, nil, defaultMaxValue)
	for got := range strings.Lines(string(text)) {
		_, target, _ := strings.Cut(got, "/worker/")
		parts := strings.Split(target+"/", "/")
		worker, _ := strconv.Atoi(parts[0])
		i, _ := strconv.Atoi(parts[1])
		if want := string(f.format(new(lineBuffer), workerEntry(worker, i))); got != want {
			t.Fatalf("got line\n%swant\n%s", got, want)
		}
		if i < next[worker] {
			t.Fatalf("entry %d of worker %d follows entry %d", i, worker, next[worker]-1)
		}
		next[worker] = i + 1
		lines++
	}
	return lines
}
