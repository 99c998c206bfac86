package acme

import (
	"crypto/x509"
	"fmt"
	"math/big"
	"net/http"
	"testing"
	"time"
)

// Let's Encrypt allows five failed validations per name per hour.
func TestRetriesStayInsideTheRateLimit(t *testing.T) {
	for n := range 200 {
		var attempts []time.Duration
		at := time.Duration(0)
		for failures := uint32(1); at < 48*time.Hour; failures++ {
			attempts = append(attempts, at)
			at += retryDelay(fmt.Sprint(n, ".example.com"), failures)
		}
		if got := at - attempts[len(attempts)-1]; got != 24*time.Hour {
			t.Fatalf("the delay after two days is %v, want 24h", got)
		}
		for i := 5; i < len(attempts); i++ {
			if attempts[i]-attempts[i-5] < time.Hour {
				t.Fatalf("six attempts within %v", attempts[i]-attempts[i-5])
			}
		}
	}
}

func TestOrdersStayInsideTheRateLimit(t *testing.T) {
	b, letsEncrypt := bucket{burst: orderBurst, interval: orderInterval}, bucket{burst: 300, interval: 36 * time.Second}
	now, orders := time.Now(), 0
	for end := now.Add(12 * time.Hour); now.Before(end); {
		if wait := b.take(now); wait > 0 {
			now = now.Add(wait)
			continue
		}
		if orders++; letsEncrypt.take(now) > 0 {
			t.Fatalf("order %d would be refused", orders)
		}
	}
	if orders < orderBurst+900 {
		t.Errorf("only %d orders in 12 hours", orders)
	}
	b.pause(now, time.Hour)
	if wait := b.take(now).Round(time.Minute); wait != time.Hour+time.Minute {
		t.Errorf("after a refusal for an hour: %v", wait)
	}
}

func TestRetryAfter(t *testing.T) {
	now := time.Date(2027, 1, 2, 3, 4, 5, 0, time.UTC)
	for text, want := range map[string]time.Duration{
		"": 0, "soon": 0, "-5": 0, "120": 2 * time.Minute, "99999999999": maxRetryAfter, "999999999999999999999999": 0,
		now.Add(time.Hour).Format(http.TimeFormat): time.Hour, now.Add(-time.Hour).Format(http.TimeFormat): 0,
		now.AddDate(9, 0, 0).Format(http.TimeFormat): maxRetryAfter,
	} {
		if got := parseRetryAfter(text, now); got != want {
			t.Errorf("%q: %v, want %v", text, got, want)
		}
	}
}

func TestRenewalDates(t *testing.T) {
	start := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
	for _, lifetime := range []time.Duration{time.Minute, 6 * 24 * time.Hour, 45 * 24 * time.Hour, 90 * 24 * time.Hour} {
		days := map[time.Duration]bool{}
		for serial := range int64(100) {
			leaf := &x509.Certificate{SerialNumber: big.NewInt(serial), NotBefore: start, NotAfter: start.Add(lifetime)}
			plan := defaultRenewal(leaf, start, ariSpread)
			share := float64(plan.at.Sub(start)) / float64(lifetime)
			if share < 0.61 || share > 0.67 {
				t.Errorf("%v: renewed after %.2f of the lifetime", lifetime, share)
			}
			days[plan.at.Sub(start)] = true
			for name, window := range map[string][2]time.Duration{
				"before the certificate": {-time.Hour, -time.Minute}, "after its end": {lifetime * 2, lifetime * 3},
				"reversed": {lifetime, 0},
			} {
				at := timeInWindow(leaf, start.Add(window[0]), start.Add(window[1])).Sub(start)
				if at < min(2*time.Hour, lifetime/3) || at > lifetime*5/6 {
					t.Errorf("%v, a window %s: renewed after %v", lifetime, name, at)
				}
			}
		}
		if len(days) < 90 {
			t.Errorf("%v: 100 certificates are renewed at %d times", lifetime, len(days))
		}
	}
}
