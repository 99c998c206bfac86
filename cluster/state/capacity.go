package state

import "math/bits"

// Capacity is the number of additional connections a member can accept, rounded to a power of two because
// every change is broadcast. Zero means unknown.
type Capacity uint8

// maxCapacity is the largest value that fits in the metadata's five bits.
const maxCapacity Capacity = 31

// AtLeast returns the lower bound on available connections. known is false for the zero Capacity.
func (c Capacity) AtLeast() (n int, known bool) {
	switch c {
	case 0:
		return 0, false
	case 1:
		return 0, true
	}
	return 1 << (c - 2), true
}

// Next returns the capacity to report, given the previously reported capacity c and n available connections. To
// avoid flapping near a power of two, decreases are reported immediately, but increases only once the number of
// available connections has doubled.
func (c Capacity) Next(n int) Capacity {
	now := min(Capacity(bits.Len(uint(max(n, 0)))+1), maxCapacity)
	if c == 0 || now < c || now > c+1 || now == maxCapacity {
		return now
	}
	return c
}
