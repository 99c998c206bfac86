package proxy

import (
	"syscall"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/upstream/outlier"
)

func TestOutcomeOfStatus(t *testing.T) {
	for status, want := range map[int]outlier.Outcome{
		101: outlier.Success, 200: outlier.Success, 404: outlier.Success, 429: outlier.Success, 501: outlier.Success, 505: outlier.Success,
		500: outlier.ErrorResponse, 502: outlier.ErrorResponse, 503: outlier.ErrorResponse,
		504: outlier.ErrorResponse, 599: outlier.ErrorResponse,
	} {
		if got := outcomeOf(status); got != want {
			t.Errorf("%d: %v, want %v", status, got, want)
		}
	}
}

// A node that has run out of file descriptors must not report its backends as failing.
func TestLocalResourceErrorsDoNotEjectBackends(t *testing.T) {
	r := upstream.NewRegistry(upstream.Options{})
	t.Cleanup(r.Close)
	detector := outlier.New()
	var members []upstream.Member
	var ids []outlier.ID
	for port := range uint32(2) {
		b, err := r.Acquire(upstream.Spec{Host: "10.0.0.1", Port: 1 + port})
		if err != nil {
			t.Fatal(err)
		}
		members, ids = append(members, upstream.Member{Backend: b, Weight: 1}), append(ids, b.Identity())
	}
	detector.Update(outlier.Policy{Consecutive: 1, BaseEjection: time.Hour, MaxEjection: time.Hour, MaxEjectionPercent: 50}, ids)
	pool := upstream.NewPool(members, upstream.PoolOptions{})
	t.Cleanup(pool.Close)
	pool.DetectOutliers(detector, 0, func(*upstream.Backend) {})
	x, b := new(Proxy).NewExchange(), members[0].Backend
	x.backend.selection.Pool = pool
	for _, errno := range []error{syscall.EMFILE, syscall.EADDRNOTAVAIL, syscall.ECONNREFUSED} {
		x.backend.reportAttempt(b, &Failure{Class: ClassUpstreamBefore, Err: &upstream.DialError{Address: b.Address(), Err: errno}})
		if _, ejected := pool.Ejection(b); ejected != (errno == syscall.ECONNREFUSED) {
			t.Errorf("after %q: ejected %t", errno, ejected)
		}
	}
}
