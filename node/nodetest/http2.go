package nodetest

import (
	"encoding/binary"
	"io"
	"net"
)

// RespondOverHTTP2 serves HTTP/2 with prior knowledge until conn is closed, answering every request with 200
// and "ok". It validates nothing and does not allocate after setup.
func RespondOverHTTP2(conn net.Conn) {
	response := []byte{
		0, 0, 5, 1, 4, 0, 0, 0, 0, 0x88, 0x0f, 0x0d, 1, '2', // HEADERS: :status 200, content-length 2
		0, 0, 2, 0, 1, 0, 0, 0, 0, 'o', 'k', // DATA with END_STREAM
	}
	const data, head = 14, 9 // offset of the DATA frame, and frame header size
	buf, have := make([]byte, 64<<10), 0
	if _, err := io.ReadFull(conn, buf[:len("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")]); err != nil {
		return
	}
	conn.Write([]byte{
		0, 0, 0, 4, 0, 0, 0, 0, 0, // SETTINGS; a write error resurfaces below
		0, 0, 4, 8, 0, 0, 0, 0, 0, 0x7f, 0, 0, 0, // WINDOW_UPDATE, for the bodies of all requests
	})
	for {
		n, err := conn.Read(buf[have:])
		if err != nil {
			return
		}
		have += n
		rest := buf[:have]
		for len(rest) >= head {
			size := head + int(binary.BigEndian.Uint32(rest)>>8)
			if len(rest) < size {
				break
			}
			if kind, flags := rest[3], rest[4]; kind <= 1 && flags&1 != 0 { // the end of a request
				copy(response[5:head], rest[5:head])
				copy(response[data+5:data+head], rest[5:head])
				if _, err := conn.Write(response); err != nil {
					return
				}
			}
			rest = rest[size:]
		}
		have = copy(buf, rest)
	}
}
