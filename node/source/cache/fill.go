package cache

import (
	"errors"
	"io"
	"slices"
	"sync"
	"time"
)

const (
	// firstCapacity is the initial size of a body of unknown length.
	firstCapacity = 16 << 10
	// maxFillWait limits the time for which other requests wait for a body, which may be an endless stream.
	maxFillWait = 10 * time.Second
)

// errNoRoom means that a body exceeds the route's limit or does not fit into the store.
var errNoRoom = errors.New("response too large to cache")

// A fill copies a backend's body into the store. It reads at the backend's pace, so that a slow first client
// does not delay the requests that wait for the response. That client reads what has arrived.
type fill struct {
	from   io.Reader
	body   *body
	length int64 // -1 if unknown
	limit  int64
	// end is called before the last bytes become readable, so that the client's next request finds the response.
	end func(error)

	running sync.WaitGroup
	offset  int // the client's position

	mu       sync.Mutex // guards the fields below
	progress sync.Cond
	arrived  []byte
	err      error // io.EOF once the body is complete
}

// run copies the body. For a known length, body.data must have that capacity.
func (f *fill) run() {
	data := f.body.data
	for {
		var err error
		if data, err = f.readMore(data); err == io.EOF {
			data = f.trim(data)
			f.body.data = data
		}
		if err != nil {
			f.end(err)
		}
		f.mu.Lock()
		f.arrived, f.err = data, err
		f.mu.Unlock()
		f.progress.Signal()
		if err != nil {
			return
		}
	}
}

func (f *fill) readMore(data []byte) ([]byte, error) {
	if int64(len(data)) == f.length {
		return data, io.EOF
	}
	if len(data) == cap(data) {
		larger, ok := f.body.allocateScratch(int(min(max(2*int64(len(data)), firstCapacity), f.limit+1)))
		if !ok {
			return data, errNoRoom
		}
		data = f.move(data, larger)
	}
	n, err := f.from.Read(data[len(data):cap(data)])
	switch data = data[:len(data)+n]; {
	case int64(len(data)) > f.limit:
		err = errNoRoom
	case int64(len(data)) == f.length:
		err = io.EOF
	case err == io.EOF && f.length >= 0:
		err = io.ErrUnexpectedEOF
	}
	return data, err
}

// trim moves a body whose length was unknown out of its scratch buffer.
func (f *fill) trim(data []byte) []byte {
	if f.length >= 0 {
		return data
	}
	exact := slices.Grow([]byte(nil), len(data))
	f.body.store.charge(int64(cap(exact)))
	f.body.charged.Add(int64(cap(exact)))
	return f.move(data, exact)
}

// move copies data to an empty slice, and recycles its buffer once the client can no longer be reading it.
func (f *fill) move(data, to []byte) []byte {
	to = append(to, data...)
	f.mu.Lock()
	f.arrived = to[:len(f.arrived)]
	f.mu.Unlock()
	f.body.freeScratch(data)
	return to
}

// start runs the fill in the background until Close. Waiting requests are released after maxFillWait.
func (f *fill) start(waiting *flight) {
	f.progress.L = &f.mu
	f.running.Go(func() {
		timer := time.AfterFunc(maxFillWait, func() { waiting.finish(pass) })
		defer timer.Stop()
		f.run()
	})
}

// Read returns the bytes that have arrived. If the body turns out to be too large, it continues with the backend.
func (f *fill) Read(p []byte) (int, error) {
	f.mu.Lock()
	for f.offset == len(f.arrived) && f.err == nil {
		f.progress.Wait()
	}
	n, err := copy(p, f.arrived[f.offset:]), f.err
	f.mu.Unlock()
	switch {
	case n > 0 || len(p) == 0:
		f.offset += n
		return n, nil
	case err == errNoRoom:
		f.body.free(f.arrived) // the stream may last for hours
		f.arrived, f.offset = nil, 0
		return f.from.Read(p)
	}
	return 0, err
}

// Close waits until the fill has stopped reading from the backend.
func (f *fill) Close() error {
	f.running.Wait()
	return nil
}
