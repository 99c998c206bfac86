package clienthello

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
)

// trickle is a Peeker whose data arrives as slowly as possible.
type trickle []byte

func (s trickle) Peek(b []byte, least int) (int, error) {
	if least > len(s) {
		return 0, io.ErrUnexpectedEOF
	}
	return copy(b, s[:least]), nil
}

// hello returns the record that crypto/tls sends for a server name.
func hello(t testing.TB, name string) []byte {
	client, server := net.Pipe()
	done := make(chan error)
	go func() {
		done <- tls.Client(client, &tls.Config{ServerName: name, InsecureSkipVerify: true}).Handshake()
	}()
	b := make([]byte, MaxSize)
	n, err := server.Read(b)
	server.Close()
	if <-done; err != nil {
		t.Fatal(err)
	}
	return b[:n]
}

// fragment splits a record into records of the given size.
func fragment(record []byte, size int) (out []byte) {
	for part := range slices.Chunk(record[recordHeaderSize:], size) {
		out = append(append(out, recordHandshake, 3, 1, byte(len(part)>>8), byte(len(part))), part...)
	}
	return out
}

func TestServerName(t *testing.T) {
	for sent, want := range map[string]string{"Vault.Example.com": "vault.example.com", "": ""} {
		for _, size := range []int{1, 2, 3, 5, 100, 1 << 14} {
			stream := fragment(hello(t, sent), size)
			if got, _, err := ServerName(trickle(stream)); got != want || err != nil {
				t.Errorf("%q in records of %d bytes: got %q, %v, want %q", sent, size, got, err, want)
			}
			if _, started, err := ServerName(trickle(stream[:len(stream)-1])); !started || err == nil {
				t.Errorf("%q without its last byte: started = %v, err = %v, want true and an error", sent, started, err)
			}
		}
	}
}

func TestOtherProtocolsNeedOneByte(t *testing.T) {
	for _, first := range []string{"G", "S", "\x00"} {
		if name, started, err := ServerName(trickle(first)); name != "" || !started || err != nil {
			t.Errorf("%q: got %q, %v, %v, want no name and no error", first, name, started, err)
		}
	}
}

func TestLargeHelloIsRejectedFromItsHeader(t *testing.T) {
	if _, _, err := ServerName(trickle("\x16\x03\x01\x40\x00\x01\x00\x80\x00")); !errors.Is(err, ErrTooLarge) {
		t.Errorf("got %v, want ErrTooLarge", err)
	}
}

func FuzzServerName(f *testing.F) {
	f.Add(hello(f, "a.example.com"))
	f.Add(fragment(hello(f, "b.example.com"), 3))
	f.Add([]byte("\x16\x03\x01\x00\x00"))
	f.Fuzz(func(t *testing.T, stream []byte) {
		name, _, err := ServerName(trickle(stream))
		if message, missing := assemble(stream); err == nil && (missing != 0 || parse(message) != name) {
			t.Errorf("in pieces: %q; at once: %q with %d bytes missing", name, parse(message), missing)
		}
	})
}
