package grpcweb

import (
	"testing"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// The result must not depend on how the message is split.
func FuzzRequest(f *testing.F) {
	f.Add("POST / HTTP/1.1\r\nHost: x\r\nContent-Type: application/grpc-web-text\r\nContent-Length: 12\r\n\r\nAAAAAANhYmM=", 5)
	f.Add("POST / HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nConnect-Timeout-Ms: 1\r\nContent-Length: 2\r\n\r\n{}", 3)
	f.Fuzz(func(t *testing.T, text string, piece int) {
		var r http1.Request
		if n, err := r.Parse([]byte(text)); err != nil || n == 0 || r.Minor == 0 { // the node writes HTTP/1.1
			return
		}
		p := Of(&r)
		if p == None || Check(&r, p) != "" {
			return
		}
		whole, err := translateRequest(text, p, len(text))
		pieces, alsoErr := translateRequest(text, p, max(piece, 1))
		if (err == nil) != (alsoErr == nil) {
			t.Fatalf("%v, but in pieces %v", err, alsoErr)
		}
		if err != nil {
			return
		}
		var translated http1.Request
		if n, err := translated.Parse([]byte(whole)); err != nil || n == 0 || !translated.TakesTrailers {
			t.Fatalf("%q became %q: %v", text, whole, err)
		}
		if p != WebText && whole != pieces { // chunk sizes follow the piece sizes
			t.Errorf("%q, but in pieces %q", whole, pieces)
		}
	})
}

func FuzzResponse(f *testing.F) {
	f.Add(reply(message, "grpc-status: 0", "x-t: t"), uint8(Unary), 3)
	f.Add(refusal("grpc-status: 5", "grpc-message: a%20b", "grpc-status-details-bin: "+details), uint8(Stream), 7)
	f.Fuzz(func(t *testing.T, text string, p uint8, piece int) {
		q := request{protocol: Protocol(p%4) + Web, codec: "proto"}
		whole, err := translateResponse(text, q, max(len(text), 1))
		pieces, alsoErr := translateResponse(text, q, max(piece, 1))
		if (err == nil) != (alsoErr == nil) {
			t.Fatalf("%v, but in pieces %v", err, alsoErr)
		}
		if q.protocol == Unary && err == nil && whole != pieces {
			t.Errorf("%q, but in pieces %q", whole, pieces)
		}
		var before, after http1.Response
		if n, err := before.Parse([]byte(text), http1.POST); err != nil || n == 0 || whole == "" {
			return
		}
		if n, err := after.Parse([]byte(whole), http1.POST); err != nil || n == 0 {
			t.Errorf("%q became %q: %v", text, whole, err)
		}
	})
}
