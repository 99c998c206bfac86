package model

import (
	"crypto/x509"
	"testing"
	"time"
)

func TestExpiresSoon(t *testing.T) {
	const day = 24 * time.Hour
	now := time.Now()
	for _, c := range []struct {
		lifetime, left time.Duration
		want           bool
	}{
		{160 * time.Hour, 41 * time.Hour, false},
		{160 * time.Hour, 39 * time.Hour, true},
		{45 * day, 12 * day, false},
		{45 * day, 11 * day, true},
		{365 * day, 22 * day, false},
		{365 * day, 20 * day, true},
		{day, -time.Second, true},
	} {
		leaf := &x509.Certificate{NotBefore: now.Add(c.left - c.lifetime), NotAfter: now.Add(c.left)}
		if got := ExpiresSoon(leaf, now); got != c.want {
			t.Errorf("%v of %v left: got %v, want %v", c.left, c.lifetime, got, c.want)
		}
	}
}
