package proxy

import (
	"fmt"
	"testing"

	"github.com/pyserve/pyserve/node/upstream/outlier"
	"github.com/pyserve/pyserve/node/wire/http1"
)

func TestOutcomeOfGRPCStatus(t *testing.T) {
	x := new(Proxy).NewExchange()
	if _, err := x.Request.Parse([]byte("POST /a/b HTTP/1.1\r\nHost: a\r\nContent-Type: application/grpc\r\n\r\n")); err != nil {
		t.Fatal(err)
	}
	failures := map[int]bool{2: true, 4: true, 13: true, 14: true, 15: true} // UNKNOWN, DEADLINE_EXCEEDED, INTERNAL, UNAVAILABLE, DATA_LOSS
	for status := range 17 {
		x.backend.response.Reset()
		if _, err := x.backend.response.Parse(fmt.Appendf(nil,
			"HTTP/1.1 200 OK\r\nContent-Length: 0\r\ngrpc-status: %d\r\n\r\n", status), http1.POST); err != nil {
			t.Fatal(err)
		}
		if got := x.backend.outcome(); (got == outlier.ErrorResponse) != failures[status] {
			t.Errorf("%d: %v", status, got)
		}
	}
}
