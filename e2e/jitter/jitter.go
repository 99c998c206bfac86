//go:build linux

// Package jitter delays goroutines at random, as a busy machine would, to expose tests that depend on
// scheduling. No source file imports it: run.go writes a build overlay that inserts the calls.
package jitter

import (
	"math"
	"math/rand/v2"
	"sync/atomic"
	"syscall"
	"time"
)

// hits counts the calls to Point per site since the last Reset.
var hits [1 << 16]atomic.Uint32

// Point randomly blocks for 0.5 to 16 ms. The probability decreases with each call from a site, so loops stay fast.
func Point(site uint16) {
	if rand.Uint32N(max(hits[site].Add(1), 4)) != 0 {
		return
	}
	// Sleep with a system call, which takes real time even in a synctest bubble.
	delay := time.Duration(float64(500*time.Microsecond) * math.Exp2(5*rand.Float64()))
	remaining := syscall.NsecToTimespec(delay.Nanoseconds())
	for syscall.Nanosleep(&remaining, &remaining) == syscall.EINTR {
	}
}

// Reset restores the initial delay probability. It is called at the start of every test.
func Reset() {
	for i := range hits {
		if hits[i].Load() != 0 {
			hits[i].Store(0)
		}
	}
}
