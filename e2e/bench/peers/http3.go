package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/quic-go/qpack"
	"github.com/quic-go/quic-go"
	"github.com/quic-go/quic-go/quicvarint"
)

// HTTP/3 frame types.
const (
	http3Data    = 0
	http3Headers = 1
)

// http3 is a worker that sends sequential requests on one QUIC connection, each on a new stream.
func http3(t target, e exchange, r *recorder) error {
	ctx, cancel := context.WithDeadline(context.Background(), t.deadline)
	defer cancel()
	config := t.tls.Clone()
	config.NextProtos = []string{"h3"}
	conn, err := quic.DialAddr(ctx, t.address, config, nil)
	if err != nil {
		return err
	}
	defer conn.CloseWithError(0x100, "") // H3_NO_ERROR
	control, err := conn.OpenUniStream()
	if err != nil {
		return err
	}
	if _, err := control.Write([]byte{0, 4, 0}); err != nil { // the control stream, with empty SETTINGS
		return err
	}
	request, response := e.http3Request(), &bytes.Buffer{}
	for r.running() {
		began := time.Now()
		stream, err := conn.OpenStreamSync(ctx)
		if err != nil {
			return err
		}
		_, err = stream.Write(request)
		response.Reset()
		if err := errors.Join(err, stream.Close()); err != nil {
			return err
		}
		if _, err := response.ReadFrom(stream); err != nil {
			return fmt.Errorf("read response: %w", err)
		}
		if err := checkHTTP3(response, e.want); err != nil {
			return err
		}
		r.done(began)
	}
	return nil
}

// http3Request returns the request as a HEADERS frame.
func (e exchange) http3Request() []byte {
	var section bytes.Buffer
	encoder := qpack.NewEncoder(&section)
	for _, f := range []qpack.HeaderField{
		{Name: ":method", Value: e.method}, {Name: ":scheme", Value: "https"},
		{Name: ":authority", Value: hostName}, {Name: ":path", Value: e.path},
	} {
		encoder.WriteField(f) // writes to a buffer cannot fail
	}
	return append(quicvarint.Append([]byte{http3Headers}, uint64(section.Len())), section.Bytes()...)
}

// checkHTTP3 checks the status and body of a complete response.
func checkHTTP3(response *bytes.Buffer, want []byte) error {
	got := 0
	for response.Len() > 0 {
		kind, errKind := quicvarint.Read(response)
		size, errSize := quicvarint.Read(response)
		payload := response.Next(int(size))
		switch {
		case errKind != nil || errSize != nil || uint64(len(payload)) != size:
			return io.ErrUnexpectedEOF
		case kind == http3Headers:
			if status, err := qpack.NewDecoder().Decode(payload)(); err != nil || status.Name != ":status" || status.Value != "200" {
				return fmt.Errorf("first response header is %q, want :status 200: %v", status, err)
			}
		case kind == http3Data:
			if len(payload) > len(want)-got || !bytes.Equal(payload, want[got:got+len(payload)]) {
				return errWrongBody
			}
			got += len(payload)
		}
	}
	if got != len(want) {
		return errWrongBody
	}
	return nil
}
