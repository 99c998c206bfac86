package proxy

import (
	"bytes"
	"strconv"
	"time"

	"github.com/pyserve/pyserve/node/wire/http1"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// noKeepAlive is the keep-alive time of a route that does not reuse backend connections.
const noKeepAlive = time.Duration(-1)

// newKeepAlive returns the idle timeout of a route's backend connections, or 0 for package upstream's default.
func newKeepAlive(t *resourcev1.Timeouts) time.Duration {
	d := t.GetKeepAlive()
	switch {
	case d == nil:
		return 0
	case d.AsDuration() <= 0:
		return noKeepAlive
	}
	return d.AsDuration()
}

// backendKeepAlive parses the backend's Keep-Alive header (RFC 2068 section 19.7.1), such as "timeout=5,
// max=100". idle is the idle timeout, or 0 if there is none. more reports whether the connection may be
// reused.
//
// idle is up to a second shorter than the backend's timeout, because a request that races with the backend's
// FIN is lost, and a POST must not be retried.
func (fw *forwarder) backendKeepAlive() (idle time.Duration, more bool) {
	a := &fw.response
	more = true
	for i := a.Find(http1.KeepAlive, 0); i >= 0; i = a.Find(http1.KeepAlive, i+1) {
		for element, rest := http1.NextElement(a.Value(i)); element != nil; element, rest = http1.NextElement(rest) {
			name, value, _ := bytes.Cut(element, equals)
			n, err := strconv.ParseUint(string(bytes.TrimSpace(value)), 10, 31)
			if err != nil {
				continue
			}
			switch name = bytes.TrimSpace(name); {
			case bytes.EqualFold(name, keepAliveTimeout):
				idle = time.Duration(n) * time.Second
				idle -= min(idle/2, time.Second)
				more = more && n > 0
			case bytes.EqualFold(name, keepAliveMax):
				more = fw.attempt.conn.LimitRequests(int(n)) && more
			}
		}
	}
	return idle, more
}

var equals, keepAliveTimeout, keepAliveMax = []byte("="), []byte("timeout"), []byte("max")
