package files

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/config/site"
)

func TestOpenFileIsCheckedForEachRequest(t *testing.T) {
	content := make([]byte, maxInMemory+1)
	sum := site.Sum(sha256.Sum256(content))
	for _, local := range []bool{true, false} {
		t.Run(fmt.Sprint("local=", local), func(t *testing.T) {
			source, data := t.TempDir(), t.TempDir()
			if err := os.WriteFile(filepath.Join(source, "a"), content, 0o600); err != nil {
				t.Fatal(err)
			}
			dir, err := site.Scan(source)
			if err != nil {
				t.Fatal(err)
			}
			c := &objects{store: sitestore.New(data)}
			c.reset()
			defer c.reset()
			if err := c.store.Import(dir); err != nil {
				t.Fatal(err)
			}

			first, err := c.acquire(sum, int64(len(content)))
			if err != nil {
				t.Fatal(err)
			}
			defer first.release()
			first.local = local
			second, _ := c.acquire(sum, int64(len(content)))
			if second != first {
				t.Fatal("an unchanged file was opened again")
			}
			defer second.release()

			// Only a local file may be sent with a raw system call, without probing the page cache.
			if _, _, hot := (&body{object: second, end: int64(len(content))}).File(); hot != local {
				t.Errorf("hot = %t, want %t", hot, local)
			}

			if err := os.Truncate(first.file.Name(), 1); err != nil {
				t.Fatal(err)
			}
			if _, err := c.acquire(sum, int64(len(content))); err == nil {
				t.Error("a corrupt file was served")
			}
		})
	}
}
