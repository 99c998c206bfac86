package connserver

import (
	"cmp"
	"slices"
	"time"

	"github.com/pyserve/pyserve/node/downstream/multiplex"
)

// minIdle is the minimum time a connection must be idle before it is closed to make room for a new client, since
// a busy client's next request may be in flight. At the connection limit, idle connections are thus replaced at
// most once per minIdle, which delays clients in the accept queue.
const minIdle = 100 * time.Millisecond

// CloseIdle closes up to n connections that have been idle for at least minIdle, longest idle first. HTTP/2
// and HTTP/3 clients are sent GOAWAY. It returns the number closed, without waiting.
func (f *Server) CloseIdle(n int) int {
	latest := f.Now() - int64(minIdle)
	idle, done := f.http1.IdleConns(latest)
	defer done()
	idle = append(append(idle, f.http2.IdleConns(latest)...), f.http3.IdleConns(latest)...)
	slices.SortFunc(idle, func(a, b multiplex.IdleConn) int { return cmp.Compare(a.Since, b.Since) })
	closed := 0
	for _, c := range idle {
		if closed == n {
			break
		}
		if c.Close() {
			closed++
		}
	}
	return closed
}
