package client

import (
	"errors"
	"io"

	"google.golang.org/grpc"
)

// ReceiveAll calls take for each message until the stream ends. err is the error from opening the stream; if it
// is non-nil, ReceiveAll returns it through [RPCError].
func ReceiveAll[M any](stream grpc.ServerStreamingClient[M], err error, take func(*M)) error {
	if err != nil {
		return RPCError(err)
	}
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return RPCError(err)
		}
		take(m)
	}
}

// ReceiveRows returns the rows of all messages of a stream. Unlike ReceiveAll, it preserves the status code
// of an error.
func ReceiveRows[M, R any](stream grpc.ServerStreamingClient[M], err error, rows func(*M) []R) ([]R, error) {
	var all []R
	for err == nil {
		var m *M
		if m, err = stream.Recv(); err == nil {
			all = append(all, rows(m)...)
		}
	}
	if !errors.Is(err, io.EOF) {
		return nil, err
	}
	return all, nil
}
