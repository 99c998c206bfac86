package acme

import (
	"crypto/x509"
	"time"
)

// renewal is when a certificate is renewed.
type renewal struct {
	serial string // of the certificate
	at     time.Time
	// askAt is when the authority is asked for its advice (RFC 9773) the next time.
	askAt time.Time
}

// Times of renewals.
const (
	// adviceInterval is how often an authority is asked that does not say how often. Let's Encrypt says six hours.
	adviceInterval = 6 * time.Hour
	// adviceSpread is over how long a new leader spreads its first questions.
	adviceSpread = 10 * time.Minute
)

// scheduled returns the renewal of a certificate without the advice of its authority: after two thirds of its lifetime, or up to a twentieth
// of it earlier, so that certificates of the same day are not all renewed together.
func scheduled(leaf *x509.Certificate, now time.Time, spread time.Duration) renewal {
	serial, lifetime := leaf.SerialNumber.String(), leaf.NotAfter.Sub(leaf.NotBefore)
	at := leaf.NotBefore.Add(lifetime * 2 / 3).Add(-time.Duration(fraction(serial) * float64(lifetime/20)))
	return renewal{serial: serial, at: at, askAt: now.Add(time.Duration(fraction(serial) * float64(spread)))}
}

// advised returns the renewal of a certificate within the window that its authority suggests. A window that would let the certificate expire, or
// renew it over and over, is corrected.
func advised(leaf *x509.Certificate, start, end, askAt time.Time) renewal {
	serial, lifetime := leaf.SerialNumber.String(), leaf.NotAfter.Sub(leaf.NotBefore)
	at := start.Add(time.Duration(fraction(serial) * float64(end.Sub(start))))
	if last := leaf.NotAfter.Add(-lifetime / 6); at.After(last) {
		at = last
	}
	// Authorities date certificates back by an hour.
	if first := leaf.NotBefore.Add(min(2*time.Hour, lifetime/3)); at.Before(first) {
		at = first
	}
	return renewal{serial: serial, at: at, askAt: askAt}
}

// IsUrgent reports whether a certificate is in the last sixth of its lifetime, or nil. It should have been renewed, and another authority is better
// than waiting.
func IsUrgent(leaf *x509.Certificate, now time.Time) bool {
	return leaf == nil || leaf.NotAfter.Sub(now) < leaf.NotAfter.Sub(leaf.NotBefore)/6
}
