package budget

import (
	"fmt"
	"net/netip"
	"testing"
)

const mib = 1 << 20

var alice, bob = netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("192.0.2.2")

// fill grows a claim until it is denied.
func fill(o Owner, use Use) *Claim {
	c := new(Claim)
	for c.Grow(o, use, c.Size()+mib/4) {
	}
	return c
}

func TestUsesAreDeniedInOrder(t *testing.T) {
	for first := range NumUses {
		b := New(400*mib, DefaultCap)
		new(Claim).Set(b.Owner("busy", alice), Requests, int(b.limit/100*ceilings[first]))
		for use := range NumUses {
			if got, want := new(Claim).Grow(b.Owner("other", bob), use, 5*mib), use > first || use == Bodies; got != want {
				t.Errorf("at the ceiling of %v: %v granted = %t, want %t", first, use, got, want)
			}
		}
	}
}

func TestGreedyOwnersLeaveMemoryForOthers(t *testing.T) {
	for use := range NumUses {
		b := New(1000*mib, DefaultCap)
		fill(b.Owner("a", alice), use)
		if fill(b.Owner("a", bob), use).Size() == 0 {
			t.Errorf("%v: a second client of the route got nothing", use)
		}
		for i := range 100 {
			fill(b.Owner("a", netip.AddrFrom4([4]byte{10, 0, 0, byte(i)})), use)
		}
		if got := fill(b.Owner("b", alice), use).Size(); got < 16*mib {
			t.Errorf("%v: a second route got %d MiB, want at least 16", use, got/mib)
		}
	}
}

func TestCapsApplyOnALargeMachine(t *testing.T) {
	for use, want := range map[Use]int64{Windows: 256 * mib, Encoders: 256 * mib, Copies: 256 * mib, Bodies: 320 * mib} {
		b := New(1<<40, DefaultCap)
		for i := range 20 {
			fill(b.Owner(fmt.Sprint(i), alice), use)
		}
		if used, _ := b.Usage(); used[use] > want || used[use] < want-mib {
			t.Errorf("%v: got %d bytes, want just below %d", use, used[use], want)
		}
	}
}

func TestOneClientBuffersAsMuchAsInEarlierReleases(t *testing.T) {
	if got := fill(New(4<<30, DefaultCap).Owner("a", alice), Bodies).Size(); got != 256*mib {
		t.Errorf("got %d MiB, want 256", got/mib)
	}
	small := New(80*mib, DefaultCap).Owner("a", alice)
	if !new(Claim).Grow(small, Bodies, 64*mib) {
		t.Error("a single body of 64 MiB was denied by a budget of 80 MiB")
	}
	if new(Claim).Grow(small, Bodies, 8*mib) {
		t.Error("a second body was granted above the ceiling")
	}
}

func TestReserveServesSmallRoutesWhenTheBudgetIsExceeded(t *testing.T) {
	b := New(100*mib, DefaultCap)
	new(Claim).Set(b.Owner("busy", alice), Windows, 120*mib)
	for round := range 2 { // the first round returns the reserve
		var claims []*Claim
		for i, want := range []int{mib, mib, mib, mib, 0} {
			c := fill(b.Owner(fmt.Sprint(i), alice), Requests)
			if claims = append(claims, c); c.Size() != want {
				t.Errorf("round %d, route %d: got %d bytes, want %d", round, i, c.Size(), want)
			}
		}
		for _, c := range claims {
			c.Release()
		}
	}
}

func TestAnIPv6NetworkIsOneClient(t *testing.T) {
	b := New(100*mib, DefaultCap)
	fill(b.Owner("a", netip.MustParseAddr("2001:db8::1")), Requests)
	if got := fill(b.Owner("a", netip.MustParseAddr("2001:db8::2")), Requests).Size(); got != 0 {
		t.Errorf("another address of the /64 got %d bytes, want 0", got)
	}
}

func TestReleaseForgetsTheOwner(t *testing.T) {
	b := New(100*mib, DefaultCap)
	c := fill(b.Owner("a", alice), Windows)
	c.Grow(b.Owner("a", alice), Windows, 90*mib)
	c.Release()
	used, denied := b.Usage()
	if got := used.Total() + int64(len(b.routes)+len(b.clients)); got != 0 {
		t.Errorf("got %v, %v and %v, want nothing", used, b.routes, b.clients)
	}
	if denied[Windows] != 1 {
		t.Errorf("got %d denials for one claim, want 1", denied[Windows])
	}
}

func TestOptionalUsesLeaveMostOfASmallBudgetToRequests(t *testing.T) {
	for _, use := range []Use{Windows, Encoders, Copies} {
		if got := fill(New(320*mib, DefaultCap).Owner("a", alice), use).Size(); got > 80*mib {
			t.Errorf("%v: got %d MiB, want at most 80", use, got/mib)
		}
	}
}

func TestOneLargeBodyLeavesMemoryForItsRoute(t *testing.T) {
	b := New(64<<20, DefaultCap)
	var body, request Claim
	uploader := b.Owner("a", netip.MustParseAddr("192.0.2.1"))
	if body.Grow(uploader, Bodies, 60<<20) {
		t.Error("a body of 60 MiB was granted, want it denied")
	}
	if !body.Grow(uploader, Bodies, b.MaxBody()) {
		t.Errorf("a body of %d bytes was denied, want it granted", b.MaxBody())
	}
	if !request.Grow(b.Owner("a", netip.MustParseAddr("192.0.2.2")), Requests, 96<<10) {
		t.Error("another client's request was denied, want it granted")
	}
}
