package socket

// CacheState describes whether a file is in the kernel's page cache.
type CacheState uint8

const (
	CacheUnknown CacheState = iota
	CacheProbed             // the transfer's previous range was in the page cache
	CacheHot                // reading the file will not block
	CacheCold               // reading the file may block
)
