package files

import (
	"fmt"
	"io"
	"os"
	"sync"
	"sync/atomic"

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/config/site"
)

const (
	// maxInMemory is the maximum size of a file that is sent from memory, in one write with the response head.
	maxInMemory = 16 << 10
	// maxCachedBytes and maxOpenFiles bound the cache. objectOverhead is the memory use of a cache entry in
	// bytes, excluding its data.
	maxCachedBytes = 16 << 20
	maxOpenFiles   = 128
	objectOverhead = 160
)

// object is the content of a stored file, in memory or as an open file.
type object struct {
	data   []byte
	file   *os.File
	stamp  sitestore.Stamp // of file, when it was verified
	local  bool            // see sitestore.IsLocal
	refs   atomic.Int32    // the cache and the requests; used only with file
	reused atomic.Bool     // the file has been served before
}

func (o *object) release() {
	if o.file != nil && o.refs.Add(-1) == 0 {
		o.file.Close()
	}
}

// unchanged reports whether o.file still has the content that was verified.
func (o *object) unchanged() bool {
	stampOf := sitestore.StampOf
	if o.local {
		stampOf = sitestore.StampOfLocal
	}
	stamp, err := stampOf(o.file)
	return err == nil && stamp == o.stamp
}

// objects caches the store's files. Eviction is random, which keeps a hit free of bookkeeping; a miss costs
// only an open.
type objects struct {
	store *sitestore.Store

	mu           sync.RWMutex // guards the fields below
	small, large map[site.Sum]*object
	bytes        int // memory used by small
}

// acquire returns a file's content. The caller must release it.
func (c *objects) acquire(sum site.Sum, size int64) (*object, error) {
	c.mu.RLock()
	var o *object
	if size <= maxInMemory {
		o = c.small[sum]
	} else if o = c.large[sum]; o != nil {
		o.refs.Add(1)
		o.reused.Store(true)
	}
	c.mu.RUnlock()
	if o != nil {
		if o.file == nil || o.unchanged() {
			return o, nil
		}
		c.evict(sum, o) // the file has changed on disk
		o.release()
	}
	f, stamp, err := c.store.Open(site.File{Sum: sum, Size: size})
	if err != nil {
		return nil, fmt.Errorf("open site file: %w", err)
	}
	if size > maxInMemory {
		return c.addLarge(sum, f, stamp), nil
	}
	defer f.Close()
	o = &object{data: make([]byte, size)}
	if _, err := io.ReadFull(f, o.data); err != nil {
		return nil, fmt.Errorf("read %s: %w", f.Name(), err)
	}
	c.addSmall(sum, o)
	return o, nil
}

func (c *objects) addSmall(sum site.Sum, o *object) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.small[sum] != nil {
		return
	}
	c.bytes += len(o.data) + objectOverhead
	for key, old := range c.small {
		if c.bytes <= maxCachedBytes {
			break
		}
		delete(c.small, key)
		c.bytes -= len(old.data) + objectOverhead
	}
	c.small[sum] = o
}

func (c *objects) evict(sum site.Sum, o *object) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.large[sum] == o {
		delete(c.large, sum)
		o.release()
	}
}

func (c *objects) addLarge(sum site.Sum, f *os.File, stamp sitestore.Stamp) *object {
	o := &object{file: f, stamp: stamp, local: sitestore.IsLocal(f)}
	o.refs.Store(2) // the cache and the caller

	c.mu.Lock()
	evicted := c.large[sum]
	if evicted == nil && len(c.large) >= maxOpenFiles {
		for key, old := range c.large {
			delete(c.large, key)
			evicted = old
			break
		}
	}
	c.large[sum] = o
	c.mu.Unlock()

	if evicted != nil {
		evicted.release() // closing a file can block
	}
	return o
}

// reset empties the cache, so that its open descriptors do not keep deleted files on disk.
func (c *objects) reset() {
	c.mu.Lock()
	evicted := c.large
	c.small, c.large, c.bytes = map[site.Sum]*object{}, map[site.Sum]*object{}, 0
	c.mu.Unlock()

	for _, o := range evicted {
		o.release()
	}
}
