package proxytest

import (
	"bufio"
	"fmt"
	"io"
	"math/rand/v2"
)

// Pieces writes a body in pieces of random size, with or without chunked encoding.
type Pieces struct {
	Random  *rand.Rand
	Chunked bool
	Odd     bool // use unusual but valid chunk headers: extensions, leading zeros, uppercase
}

func (p Pieces) Write(w io.Writer, body []byte) error {
	out := bufio.NewWriterSize(w, 1+p.Random.IntN(20000)) // a write may end at any byte
	for len(body) > 0 {
		n := min(len(body), 1+p.Random.IntN(1<<(1+p.Random.IntN(17))))
		if p.Chunked {
			out.WriteString(p.line(n))
		}
		out.Write(body[:n])
		if p.Chunked {
			out.WriteString("\r\n")
		}
		body = body[n:]
		if p.Random.IntN(4) == 0 {
			out.Flush()
		}
	}
	if p.Chunked {
		out.WriteString("0\r\n\r\n")
	}
	return out.Flush()
}

// line returns the size line of a chunk of n bytes.
func (p Pieces) line(n int) string {
	if !p.Odd {
		return fmt.Sprintf("%x\r\n", n)
	}
	switch p.Random.IntN(4) {
	case 0:
		return fmt.Sprintf("%X\r\n", n)
	case 1:
		return fmt.Sprintf("000%x\r\n", n)
	case 2:
		return fmt.Sprintf("%x;name=value;other=\"a quoted; string\"\r\n", n)
	}
	return fmt.Sprintf("%x;x\r\n", n)
}
