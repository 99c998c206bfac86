package http1

import (
	"strings"
	"testing"
)

func TestReserve(t *testing.T) {
	const head = "POST / HTTP/1.1\r\nHost: a\r\nX-Who: forged\r\nx_who: forged\r\n" +
		"X-Whom: b\r\nConnection: X-WHO\r\nX-WHO:forged\r\nTransfer-Encoding: chunked\r\n\r\n"
	for _, value := range [][]byte{nil, []byte("CN=a"), {}} {
		var r Request
		if _, err := r.Parse([]byte(head)); err != nil {
			t.Fatal(err)
		}
		var space []byte
		for range 2 { // again for the next request
			space = r.Reserve("X-Who", value, space)
		}
		var got strings.Builder
		for i := range r.Len() {
			got.Write(r.AppendLine(nil, i))
		}
		want := "Host: a\r\nX-Whom: b\r\nConnection: X-WHO\r\nTransfer-Encoding: chunked\r\n"
		if value != nil {
			want += "X-Who: " + string(value) + "\r\n"
		}
		if got.String() != want || string(r.Authority()) != "a" || (r.EndToEnd("x-who") == nil) != (value == nil) {
			t.Errorf("with %q: %q, want %q", value, got.String(), want)
		}
		var b Body
		b.Reset(&r.Head)
		if _, _, err := b.Next([]byte("0\r\nX_WHO: forged\r\nX-Whom: c\r\n\r\n")); err != nil || !b.Done() {
			t.Fatalf("the body does not end: %v", err)
		}
		if trailers := b.Trailer().List(); !trailers[0].Hop || trailers[1].Hop {
			t.Error("the trailer with the name is kept, or another one is dropped")
		}
	}
}

// Callers drop some headers by ID, because clients can forge them.
func TestReservedHeaderIsNotAClientHeader(t *testing.T) {
	for _, name := range []string{"X-Forwarded-User", "X_Forwarded_User", "X-Forwarded-Port", "Forwarded"} {
		var r Request
		if _, err := r.Parse([]byte("GET / HTTP/1.1\r\nHost: a\r\n\r\n")); err != nil {
			t.Fatal(err)
		}
		r.Reserve(name, []byte("ann"), nil)
		if f := r.List()[r.Len()-1]; f.ID != Other || f.Hop {
			t.Errorf("%s: %+v", name, f)
		}
	}
}
