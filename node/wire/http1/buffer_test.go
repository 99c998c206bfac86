package http1

import (
	"bytes"
	"testing"
)

func TestChunkIsFramedInPlace(t *testing.T) {
	in := NewResponseBuffer(36 << 10)
	for _, size := range []int{1, 15, 16, 4095, in.Size() - Headroom - chunkRoom} {
		data := bytes.Repeat([]byte("x"), size)
		in.Reset()
		in.Write(data)
		var unframed Response
		if _, err := unframed.Parse([]byte("HTTP/1.1 200 OK\r\n\r\n"), GET); err != nil {
			t.Fatal(err)
		}
		in.Body.Reset(&unframed.Head)
		taken, _, err := in.Take(false)
		if err != nil {
			t.Fatal(err)
		}
		var body Body
		var head Response
		if _, err := head.Parse([]byte("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"), GET); err != nil {
			t.Fatal(err)
		}
		body.Reset(&head.Head)
		chunk := in.Chunk(taken)
		if got, n, err := body.Next(chunk); err != nil || !bytes.Equal(got, data) || len(chunk)-n != chunkRoom {
			t.Errorf("%d bytes: got %d, used %d of %d, %v", size, len(got), n, len(chunk), err)
		}
	}
}
