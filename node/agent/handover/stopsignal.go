package handover

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"time"
)

// StopSignal notifies all of a node's replaced processes that the node is stopping. It is a socket pair
// passed from each process to its successor, so it still works after intermediate processes exit. Every
// process holds both ends, so only Raise causes EOF; a crash does not.
type StopSignal struct{ read, write *net.UnixConn }

// NewStopSignal creates a StopSignal for a process that did not inherit one.
func NewStopSignal() (*StopSignal, error) {
	read, write, err := socketPair()
	if err != nil {
		return nil, err
	}
	return InheritStopSignal(read, write)
}

// InheritStopSignal returns the StopSignal that another process sent with [StopSignal.Send]. It closes read and
// write.
func InheritStopSignal(read, write *os.File) (*StopSignal, error) {
	r, err := newConn(read)
	if err != nil {
		write.Close()
		return nil, err
	}
	w, err := newConn(write)
	if err != nil {
		r.Close()
		return nil, err
	}
	return &StopSignal{r.unix, w.unix}, nil
}

// Send sends the signal's two descriptors in a message of the given kind.
func (s *StopSignal) Send(to *Conn, kind string) error {
	read, readErr := Descriptor(s.read)
	write, writeErr := Descriptor(s.write)
	if err := errors.Join(readErr, writeErr); err != nil {
		return err
	}
	return to.Send(kind, nil, read, write)
}

// Raise unblocks Wait in all processes.
func (s *StopSignal) Raise() error { return s.write.CloseWrite() }

// Wait reports whether the signal was raised before ctx was done. It may be called only once.
func (s *StopSignal) Wait(ctx context.Context) bool {
	defer context.AfterFunc(ctx, func() { s.read.SetReadDeadline(time.Unix(1, 0)) })()
	_, err := s.read.Read(make([]byte, 1))
	return errors.Is(err, io.EOF)
}
