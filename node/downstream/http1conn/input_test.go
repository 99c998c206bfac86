package http1conn_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/node/downstream/http1conn"
	. "github.com/pyserve/pyserve/node/nodetest/proxytest"
)

func TestRequestsAroundInitialBufferSize(t *testing.T) {
	for _, size := range []int{http1conn.InitialBufferSize - 1, http1conn.InitialBufferSize, http1conn.InitialBufferSize + 1} {
		for _, requests := range []int{1, 3} {
			t.Run(fmt.Sprintf("%d requests of %d bytes", requests, size), func(t *testing.T) {
				w := Connect(t, Start(t, RootSite(Mirror(t).Port()))) // a new proxy has no expanded buffers
				path := "/" + strings.Repeat("a", size-len(RawGet("/")))
				w.Send(strings.Repeat(RawGet(path), requests))
				for range requests {
					w.Want("GET", 200, "GET "+path)
				}
			})
		}
	}
}
