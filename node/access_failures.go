package node

import (
	"cmp"
	"crypto/tls"
	"errors"
	"io"
	"maps"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/node/certificates"
	"github.com/pyserve/pyserve/node/clientauth"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// This file reports the clients that never reach a backend: failed TLS handshakes and logins.

// handshakeFailures counts failed TLS handshakes. It is safe for concurrent use.
type handshakeFailures struct {
	mu     sync.Mutex           // guards counts
	counts map[[2]string]uint64 // by listener and reason
}

// add counts a failure on a port.
func (h *handshakeFailures) add(p *port, state tls.ConnectionState, err error) {
	s := p.serving.Load()
	if s == nil {
		return
	}
	key := [2]string{model.ListenerDisplayName(s.name), handshakeReason(s.table.ClientAuth, state, err)}

	h.mu.Lock()
	defer h.mu.Unlock()
	if h.counts == nil {
		h.counts = map[[2]string]uint64{}
	}
	h.counts[key]++
}

func (h *handshakeFailures) total() (sum uint64) {
	h.each(func(n float64, _ ...string) { sum += uint64(n) })
	return sum
}

func (h *handshakeFailures) each(add addSeries) {
	h.mu.Lock()
	counts := maps.Clone(h.counts)
	h.mu.Unlock()

	for key, n := range counts {
		add(float64(n), key[:]...)
	}
}

// handshakeReason classifies the error of a handshake. rules may be nil.
func handshakeReason(rules *clientauth.Rules, state tls.ConnectionState, err error) string {
	header, isHeader := errors.AsType[tls.RecordHeaderError](err)
	op, isOp := errors.AsType[*net.OpError](err)
	_, isErrno := errors.AsType[syscall.Errno](err)
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return "timeout"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), errors.Is(err, net.ErrClosed), isErrno:
		return "closed"
	case isHeader && header.Conn != nil:
		return "not_tls"
	case isOp && op.Addr == nil: // an alert; a client that distrusts the certificate may send it unencrypted
		return "rejected_by_client"
	case errors.Is(err, certificates.ErrNoCertificate):
		return "no_certificate"
	case rules == nil:
		return "incompatible"
	}
	return cmp.Or(rules.FailureReason(state, err), "incompatible")
}

func loginCounts(s *snapshot, add addSeries) {
	if live := s.node.live.Load(); live != nil {
		for _, r := range live.withLogin {
			for result, n := range r.Login().Counts() {
				add(float64(n), r.Name(), result)
			}
		}
	}
}

// recentLogin is how long a login counts as recent.
const recentLogin = time.Hour

// RecentLogins returns the latest logins of each route, at most limit. Routes with a failure come first.
func (n *Node) RecentLogins(limit int) []*fleetv1.Login {
	live := n.live.Load()
	if live == nil {
		return nil
	}

	var failing, working []*fleetv1.Login
	oldest := time.Now().Add(-recentLogin).UnixMilli()
	for _, r := range live.withLogin {
		var logins []*fleetv1.Login
		for _, l := range r.Login().Recent() {
			if l.GetTime() >= oldest {
				logins = append(logins, &fleetv1.Login{Route: r.Name(), Time: l.GetTime(),
					Failure: l.GetFailure()})
			}
		}
		if slices.ContainsFunc(logins, func(l *fleetv1.Login) bool { return l.GetFailure() != "" }) {
			failing = append(failing, logins...)
		} else {
			working = append(working, logins...)
		}
	}
	all := append(failing, working...)
	return all[:min(len(all), limit)]
}
