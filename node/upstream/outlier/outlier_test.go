package outlier

import (
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"
)

var epoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func at(d time.Duration) func() time.Time { return func() time.Time { return epoch.Add(d) } }

var usual = Policy{
	Consecutive: 3, Interval: 10 * time.Second, BaseEjection: 30 * time.Second, MaxEjection: 5 * time.Minute, MaxEjectionPercent: 50,
}

func ids(n int) []ID {
	all := make([]ID, n)
	for i := range all {
		all[i][0] = byte(i + 1)
	}
	return all
}

func detector(p Policy, n int) (*Detector, []*Record) {
	d := New()
	d.Update(p, ids(n))
	records := make([]*Record, n)
	for i, id := range ids(n) {
		records[i] = d.Record(id)
	}
	return d, records
}

func stands(d *Detector, r *Record) bool {
	_, yes := d.Ejection(r)
	return yes
}

// failRequests reports n failed requests.
func failRequests(d *Detector, r *Record, n int, when time.Duration) (ejected bool) {
	for range n {
		ejected = d.Observe(r, ErrorResponse, at(when)) || ejected
	}
	return ejected
}

func TestFailuresInARowEject(t *testing.T) {
	d, r := detector(usual, 4)
	failRequests(d, r[0], 2, 0)
	d.Observe(r[0], Success, nil)
	if failRequests(d, r[0], 2, 0) {
		t.Fatal("ejected after two failures in a row")
	}
	if !failRequests(d, r[0], 1, time.Second) {
		t.Fatal("not ejected after three failures in a row")
	}
	e, _ := d.Ejection(r[0])
	want := Ejection{Reason: "3 failures in a row", Since: epoch.Add(time.Second), Until: epoch.Add(31 * time.Second), Publishable: true}
	if e != want || d.NextExpiry() != want.Until {
		t.Errorf("%+v, next %v", e, d.NextExpiry())
	}
}

func TestFailurePercentageEjects(t *testing.T) {
	p := usual
	p.Consecutive, p.FailurePercent, p.MinimumRequests = 0, 50, 10
	d, r := detector(p, 4)
	for i := range 4 {
		failRequests(d, r[0], 1, time.Duration(i))
		d.Observe(r[0], Success, nil)
	}
	if stands(d, r[0]) {
		t.Fatal("ejected before enough requests have ended")
	}
	d.Observe(r[0], Success, nil)
	if !failRequests(d, r[0], 1, time.Second) {
		t.Fatal("5 of 10 failed, and it is not ejected")
	}
	if e, _ := d.Ejection(r[0]); e.Reason != "5 of 10 requests failed" {
		t.Errorf("%q", e.Reason)
	}
}

func TestFailurePercentageIsCountedPerInterval(t *testing.T) {
	p := usual
	p.Consecutive, p.FailurePercent, p.MinimumRequests = 0, 50, 10
	d, r := detector(p, 4)
	for i := range 30 {
		if failRequests(d, r[0], 1, time.Duration(i)*2*time.Second) {
			t.Fatalf("ejected by failures in different intervals, at failure %d", i+1)
		}
	}
}

func TestRepeatedEjectionsLastLonger(t *testing.T) {
	d, r := detector(usual, 4)
	now := time.Duration(0)
	eject := func() time.Duration {
		t.Helper()
		if !failRequests(d, r[0], 3, now) {
			t.Fatal("not ejected")
		}
		e, _ := d.Ejection(r[0])
		return e.Until.Sub(e.Since)
	}
	for i, want := range []time.Duration{30 * time.Second, time.Minute, 90 * time.Second} {
		if got := eject(); got != want {
			t.Fatalf("ejection %d lasts %v, want %v", i+1, got, want)
		} else if d.Expire(epoch.Add(now + got - 1)) {
			t.Fatal("it returned too early")
		} else if now += got; !d.Expire(epoch.Add(now)) {
			t.Fatal("it did not return")
		}
	}
	now += 2 * usual.Interval // shortens the next ejection by two steps
	if got := eject(); got != time.Minute {
		t.Errorf("after two intervals without an ejection it lasts %v", got)
	}
	now += time.Minute
	d.Expire(epoch.Add(now))
	for range 20 {
		if got := eject(); got > usual.MaxEjection {
			t.Fatalf("an ejection lasts %v", got)
		} else {
			now += got
		}
		d.Expire(epoch.Add(now))
	}
}

func TestEjectionsAreLimitedByThePolicy(t *testing.T) {
	for _, c := range []struct{ backends, percent, want int }{{1, 50, 0}, {2, 50, 1}, {3, 50, 1}, {4, 50, 2}, {5, 10, 0}, {10, 100, 10}} {
		p := usual
		p.MaxEjectionPercent = uint32(c.percent)
		d, records := detector(p, c.backends)
		got := 0
		for _, r := range records {
			if failRequests(d, r, 9, 0) {
				got++
			}
		}
		if got != c.want {
			t.Errorf("%d of %d are ejected at %d %%, want %d", got, c.backends, c.percent, c.want)
		}
	}
}

func TestConnectFailuresAreNotPublished(t *testing.T) {
	d, r := detector(usual, 4)
	for range 3 {
		d.Observe(r[0], NoResponse, at(0))
	}
	if e, stands := d.Ejection(r[0]); !stands || e.Publishable {
		t.Errorf("%+v, %v", e, stands)
	}
}

func TestOneRemoteEjectionMakesOneLocalFailureEnough(t *testing.T) {
	d, r := detector(usual, 4)
	if d.ObserveRemote(r[0], 1, epoch.Add(20*time.Second), epoch) || stands(d, r[0]) {
		t.Fatal("one remote ejection has ejected the backend here")
	}
	if d.Observe(r[0], NoResponse, at(0)) {
		t.Fatal("a connect failure has confirmed a remote ejection")
	}
	if !failRequests(d, r[0], 1, 10*time.Second) {
		t.Error("one failure is not enough")
	}
	if failRequests(d, r[1], 1, 10*time.Second) {
		t.Error("one failure is enough without a remote ejection")
	}
}

func TestSuspicionEnds(t *testing.T) {
	d, r := detector(usual, 4)
	d.ObserveRemote(r[0], 1, epoch.Add(20*time.Second), epoch)
	if failRequests(d, r[0], 1, 20*time.Second) {
		t.Error("an expired remote ejection still counts")
	}
}

func TestTwoRemoteEjectionsEject(t *testing.T) {
	d, r := detector(usual, 4)
	if !d.ObserveRemote(r[0], 2, epoch.Add(20*time.Second), epoch) {
		t.Fatal("it is not ejected")
	}
	e, _ := d.Ejection(r[0])
	if e.Publishable || e.Until != epoch.Add(20*time.Second) {
		t.Errorf("%+v: a remote ejection must not be published again", e)
	}
	if d.ObserveRemote(r[1], 2, epoch.Add(time.Hour), epoch); d.ejected != 2 {
		t.Fatal("the second is not ejected")
	}
	if e, _ := d.Ejection(r[1]); e.Until != epoch.Add(usual.MaxEjection) {
		t.Errorf("a remote ejection lasts longer than the policy allows: %v", e.Until.Sub(epoch))
	}
	if d.ObserveRemote(r[2], 2, epoch.Add(time.Hour), epoch) {
		t.Error("remote ejections exceed the limit of the policy")
	}
	if got, want := d.Totals(), (Totals{Remote: 2, Capped: 1}); got != want {
		t.Errorf("%+v, want %+v", got, want)
	}
}

func TestRecordsSurviveAnUpdate(t *testing.T) {
	d, r := detector(usual, 4)
	failRequests(d, r[0], 3, 0)
	failRequests(d, r[1], 2, 0)
	d.Update(usual, slices.Concat(ids(2), ids(6)[4:]))
	if !stands(d, d.Record(ids(1)[0])) {
		t.Error("the ejection is lost")
	}
	if !failRequests(d, d.Record(ids(2)[1]), 1, 0) {
		t.Error("the failures are lost")
	}
	if d.Record(ids(3)[2]) != nil {
		t.Error("the record of a removed backend is kept")
	}
}

func TestUpdateEndsEjectionsAboveTheNewLimit(t *testing.T) {
	d, r := detector(usual, 4)
	failRequests(d, r[0], 3, 0)
	failRequests(d, r[1], 3, 0)
	d.Update(usual, ids(2))
	if n := len(slices.DeleteFunc([]bool{stands(d, r[0]), stands(d, r[1])}, func(yes bool) bool { return !yes })); n != 1 {
		t.Errorf("%d of two are ejected", n)
	}
}

// For any sequence of events, the number of ejections is counted correctly and within the policy.
func TestEjectionsAreCountedCorrectly(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		d, records := detector(usual, rapid.IntRange(1, 6).Draw(t, "backends"))
		now := epoch
		for range rapid.IntRange(1, 80).Draw(t, "steps") {
			now = now.Add(time.Duration(rapid.IntRange(0, 20).Draw(t, "seconds")) * time.Second)
			r := rapid.SampledFrom(records).Draw(t, "backend")
			switch rapid.IntRange(0, 5).Draw(t, "what") {
			case 0:
				d.Observe(r, Success, nil)
			case 1, 2:
				failRequests(d, r, 3, now.Sub(epoch))
			case 3:
				d.ObserveRemote(r, rapid.IntRange(0, 3).Draw(t, "nodes"), now.Add(time.Minute), now)
			case 4:
				d.Expire(now)
			case 5:
				d.Update(usual, ids(len(records)))
			}
			n := 0
			for _, r := range records {
				if stands(d, r) {
					n++
				}
			}
			if n != d.ejected || n > d.limit() {
				t.Fatalf("%d backends are ejected, %d are counted, the limit is %d", n, d.ejected, d.limit())
			}
		}
	})
}

func TestSuccessfulRequestAllocatesNothing(t *testing.T) {
	d, r := detector(usual, 4)
	if n := testing.AllocsPerRun(100, func() { d.Observe(r[0], Success, nil) }); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func TestRemovedBackendDoesNotCountTowardsTheLimit(t *testing.T) {
	d, r := detector(usual, 3)
	d.Update(usual, ids(2))
	if failRequests(d, r[2], 3, 0) || d.ObserveRemote(r[2], Quorum, epoch.Add(time.Minute), epoch) {
		t.Error("a removed backend is ejected")
	}
	if !failRequests(d, r[0], 3, 0) {
		t.Error("a backend of the pool is not ejected")
	}
}
