package state

import (
	"bytes"
	"fmt"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/pyserve/pyserve/cluster/trust/voucher"
)

// encodedMetadata encodes metadata with its signature.
func encodedMetadata(m Metadata) []byte { return append(m.EncodeUnsigned(), m.Signature...) }

func signedMetadata(facts Facts) Metadata {
	return Metadata{
		Facts: facts, KeyFingerprint: ^uint16(0), Sequence: 1<<48 - 1,
		Voucher: bytes.Repeat([]byte{0xff}, voucher.Size), Signature: bytes.Repeat([]byte{0xee}, voucher.SignatureSize),
	}
}

// withFields returns metadata in layout 2.
func withFields(facts Facts) Metadata {
	m := signedMetadata(facts)
	m.ReadsFields, m.Fields = true, true
	return m
}

func TestMetadataRoundTrip(t *testing.T) {
	for _, want := range []Metadata{
		{},
		{Facts: Facts{Revision: 1}, Sequence: 2},
		signedMetadata(Facts{
			Epoch: 2, Revision: 3, DigestPrefix: [8]byte{1, 2, 3, 4, 5, 6, 7, 8}, Draining: true, Leaving: true, Capacity: 17,
		}),
		withFields(Facts{Revision: 3}),
		withFields(Facts{Revision: 3, Version: "v1.2.3"}),
		withFields(Facts{Version: "v1.2.3", Endpoint: "control-0.example:7400"}),
	} {
		got, unsigned, err := DecodeMetadata(encodedMetadata(want))
		if err != nil || !reflect.DeepEqual(got, want) || !bytes.Equal(unsigned, want.EncodeUnsigned()) {
			t.Errorf("%+v was decoded as %+v, %v", want, got, err)
		}
	}
}

func TestLargestMetadataFits(t *testing.T) {
	largest := signedMetadata(Facts{Epoch: ^uint64(0), Revision: ^uint64(0), Draining: true, Leaving: true, Capacity: maxCapacity})
	for i := range largest.Facts.DigestPrefix {
		largest.Facts.DigestPrefix[i] = 0xff
	}
	b := encodedMetadata(largest)
	if released := 200; len(b) > released {
		t.Errorf("the largest metadata of layout 1 has %d bytes, more than the %d that 0.1.0 reads", len(b), released)
	}
	if got, _, err := DecodeMetadata(b); err != nil || !reflect.DeepEqual(got, largest) {
		t.Errorf("decoded as %+v, %v", got, err)
	}
}

func TestDecodeInvalidMetadata(t *testing.T) {
	valid := Metadata{Facts: Facts{Revision: 7}}.EncodeUnsigned()
	for name, b := range map[string][]byte{
		"empty":                        nil,
		"another version":              append([]byte{3}, valid[1:]...),
		"cut short":                    valid[:minSize-1],
		"too long":                     append(valid, make([]byte, MaxMetadata)...),
		"layout 2 without a signature": append([]byte{2}, valid[1:]...),
		"a field cut short":            encodedMetadata(withFields(Facts{Version: "v1"}))[:fullSize+2],
	} {
		if m, _, err := DecodeMetadata(b); err == nil || m.Facts != (Facts{}) {
			t.Errorf("%s: %+v, %v, want no facts and an error", name, m, err)
		}
	}
}

func TestDecodeMetadataOfOtherVersions(t *testing.T) {
	want := signedMetadata(Facts{Epoch: 1, Revision: 7, Draining: true, Leaving: true})
	old, _, err := DecodeMetadata(encodedMetadata(want)[:minSize])
	if err != nil || old.Facts != want.Facts || old.Voucher != nil {
		t.Errorf("from an older member: %+v, %v", old, err)
	}
	b := append(encodedMetadata(want), 1)
	if got, _, err := DecodeMetadata(b); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("from a newer member: %+v, %v, want %+v", got, err, want)
	}
}

// A newer member may send any fields, up to the size that memberlist allows.
func TestUnknownFieldsAreSkippedAndSigned(t *testing.T) {
	want := withFields(Facts{Revision: 7, Version: "v2"})
	unsigned := want.EncodeUnsigned()
	unsigned = append(append(unsigned, 200, 240), make([]byte, 240)...)
	b := append(unsigned, want.Signature...)
	if len(b) < 400 || len(b) > MaxMetadata {
		t.Fatalf("the metadata has %d bytes", len(b))
	}
	got, signed, err := DecodeMetadata(b)
	if err != nil || !reflect.DeepEqual(got, want) || !bytes.Equal(signed, unsigned) {
		t.Errorf("%+v, %v, want %+v; %d bytes are signed, want %d", got, err, want, len(signed), len(unsigned))
	}
}

func TestVersionIsPrintable(t *testing.T) {
	for _, version := range []string{"a\nb", "\u009b", "\xff", strings.Repeat("v", maxVersion+1)} {
		facts := Facts{}
		if err := facts.decodeFields(appendField(nil, fieldVersion, version)); err != nil || facts.Version != "" {
			t.Errorf("%q became %q, %v", version, facts.Version, err)
		}
	}
}

func TestOthersReadFields(t *testing.T) {
	self, first, second := node("self", Alive), node("first", Alive), node("second", Alive)
	self.ReadsFields, second.ReadsFields = true, true
	origin := Origin{self.Role, self.Name}
	r := NewRoster(time.Hour, 10)
	for _, step := range []struct {
		what    string
		members []Member
		want    bool
	}{
		{"alone", []Member{self}, false},
		{"with one that does", []Member{self, second}, true},
		{"with one that does not", []Member{self, second, first}, false},
		{"after that one died", []Member{self, second}, false},
	} {
		r.Merge(step.members, epoch)
		if got := r.OthersReadFields(origin); got != step.want {
			t.Errorf("%s: %v", step.what, got)
		}
	}
	first.State = Left
	r.Merge([]Member{self, second, first}, epoch)
	if !r.OthersReadFields(origin) {
		t.Error("a member that left still counts")
	}
}

func TestSignedMetadataCoversNameAndAddress(t *testing.T) {
	a, b := netip.MustParseAddrPort("10.0.0.1:7946"), netip.MustParseAddrPort("10.0.0.2:7946")
	base := SignedMetadata("c", Origin{RoleNode, "n1"}, a, []byte("x"))
	for what, other := range map[string][]byte{
		"another cluster": SignedMetadata("d", Origin{RoleNode, "n1"}, a, []byte("x")),
		"another role":    SignedMetadata("c", Origin{RoleControl, "n1"}, a, []byte("x")),
		"another name":    SignedMetadata("c", Origin{RoleNode, "n2"}, a, []byte("x")),
		"another address": SignedMetadata("c", Origin{RoleNode, "n1"}, b, []byte("x")),
		"another port":    SignedMetadata("c", Origin{RoleNode, "n1"}, netip.MustParseAddrPort("10.0.0.1:7947"), []byte("x")),
	} {
		if bytes.Equal(base, other) {
			t.Errorf("%s: the signed bytes are the same", what)
		}
	}
}

func FuzzDecodeMetadata(f *testing.F) {
	f.Add([]byte(nil))
	f.Add(encodedMetadata(signedMetadata(Facts{Epoch: 1, Revision: 2, Draining: true, Leaving: true})))
	f.Add(Metadata{Sequence: 5}.EncodeUnsigned())
	f.Add(encodedMetadata(withFields(Facts{Revision: 2, Version: "v1"})))
	f.Add(make([]byte, MaxMetadata+1))
	f.Fuzz(func(t *testing.T, b []byte) {
		m, _, err := DecodeMetadata(b)
		if err != nil {
			return
		}
		again, _, err := DecodeMetadata(encodedMetadata(m))
		if err != nil || !reflect.DeepEqual(again, m) {
			t.Errorf("%+v does not survive a round trip: %+v, %v", m, again, err)
		}
	})
}

func TestRosterIgnoresReplayedFacts(t *testing.T) {
	r := NewRoster(time.Hour, 10)
	now, old := node("a", Alive), node("a", Alive)
	now.Facts.Revision, now.Sequence = 8, 2
	old.Facts.Revision, old.Sequence = 7, 1
	r.Merge([]Member{now}, epoch)
	changes, stale := r.Merge([]Member{old}, epoch)
	if len(changes) > 0 || stale != 1 || r.Members()[0].Facts.Revision != 8 {
		t.Errorf("%d changes, %d stale, now %+v", len(changes), stale, r.Members())
	}
}

func FuzzParseWireName(f *testing.F) {
	f.Add("node:n1")
	f.Add("control:")
	f.Add("n1")
	f.Add(strings.Repeat(":", 1000))
	f.Fuzz(func(t *testing.T, wire string) {
		role, name, err := ParseWireName(wire)
		if err == nil && WireName(role, name) != wire {
			t.Errorf("ParseWireName(%q) = %v, %q", wire, role, name)
		}
		if err != nil && len(err.Error()) > 1000 {
			t.Errorf("an error of %d bytes", len(err.Error()))
		}
	})
}

func TestCheckName(t *testing.T) {
	for _, valid := range []string{"n1", "N.a_b-c", "0", strings.Repeat("x", 63)} {
		if err := CheckName(valid); err != nil {
			t.Errorf("CheckName(%q) = %v", valid, err)
		}
	}
	for _, invalid := range []string{"", ".n", "-n", "a b", "a/b", "a:b", "ä", strings.Repeat("x", 64)} {
		if CheckName(invalid) == nil {
			t.Errorf("CheckName(%q) = nil", invalid)
		}
	}
}

var epoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func node(name string, liveness Liveness) Member {
	return Member{Name: name, Role: RoleNode, Address: name + ":7946", State: liveness}
}

func TestRosterChanges(t *testing.T) {
	r := NewRoster(time.Hour, 10)
	step := func(after time.Duration, seen ...Member) string {
		t.Helper()
		var b strings.Builder
		changes, _ := r.Merge(seen, epoch.Add(after))
		for _, c := range changes {
			fmt.Fprintf(&b, "%s %s→%s since %s; ", c.Member.Name, c.Before, c.Member.State, c.Member.Since.Sub(epoch))
		}
		return strings.TrimSuffix(b.String(), "; ")
	}
	draining := node("a", Alive)
	draining.Facts.Draining = true
	for i, tt := range []struct{ got, want string }{
		{step(0, node("b", Alive), node("a", Alive)), "a unknown→alive since 0s; b unknown→alive since 0s"},
		{step(time.Second, node("a", Alive), node("b", Alive)), ""},
		{step(3*time.Second, draining, node("b", Left)), "a alive→alive since 0s; b alive→left since 3s"},
		{step(4 * time.Second), "a alive→dead since 4s"},
		{step(5*time.Second, node("a", Alive)), "a dead→alive since 5s"},
		{step(2*time.Hour, node("a", Alive)), "b left→unknown since 3s"},
	} {
		if tt.got != tt.want {
			t.Errorf("step %d: %q, want %q", i, tt.got, tt.want)
		}
	}
}

func TestRestartedMemberIsAliveAtOnce(t *testing.T) {
	r := NewRoster(time.Hour, 10)
	now := time.Unix(1000, 0)
	for start := range uint64(5) {
		for _, want := range []Liveness{Alive, Dead} {
			now = now.Add(3 * time.Second)
			r.Merge([]Member{{Name: "c1", Role: RoleControl, Address: "10.0.0.1:7402", State: want, Sequence: start + 1}}, now)
			if got := r.Members()[0].State; got != want {
				t.Fatalf("start %d: state = %s, want %s", start+1, got, want)
			}
		}
	}
}

func TestUnreachableMemberStaysDead(t *testing.T) {
	r := NewRoster(time.Hour, 10)
	now := time.Unix(1000, 0)
	changes := 0
	merge := func(state Liveness, address string) Liveness {
		made, _ := r.Merge([]Member{{Name: "n1", Role: RoleNode, Address: address, State: state}}, now)
		changes += len(made)
		return r.Members()[0].State
	}
	for range 10 {
		merge(Alive, "172.17.0.2:7946")
		now = now.Add(8 * time.Second)
		merge(Dead, "172.17.0.2:7946")
		now = now.Add(4 * time.Second)
	}
	if changes != 4 { // alive, dead, alive, dead
		t.Errorf("%d changes, want 4", changes)
	}
	if got := merge(Alive, "172.17.0.2:7946"); got != Dead {
		t.Errorf("it is %s again at once", got)
	}
	if got := merge(Alive, "10.0.0.9:7946"); got != Alive {
		t.Errorf("it is %s at another address", got)
	}
	merge(Dead, "10.0.0.9:7946")
	merge(Alive, "10.0.0.9:7946")
	merge(Dead, "10.0.0.9:7946")
	merge(Alive, "10.0.0.9:7946")
	now = now.Add(settleTime)
	if got := merge(Alive, "10.0.0.9:7946"); got != Alive {
		t.Errorf("it is %s after it was alive for %s", got, settleTime)
	}
}

func TestRosterSeparatesRoles(t *testing.T) {
	r := NewRoster(time.Hour, 10)
	control := Member{Name: "host", Role: RoleControl, State: Alive}
	r.Merge([]Member{control, node("host", Dead)}, epoch)
	got := r.Members()
	if len(got) != 2 || got[0].Role != RoleNode || got[1].State != Alive {
		t.Errorf("Members = %+v", got)
	}
}

func TestRosterEvictsOldestDeparture(t *testing.T) {
	r := NewRoster(time.Hour, 2)
	for i := range 5 {
		r.Merge([]Member{node(fmt.Sprint("n", i), Dead), node("alive", Alive)}, epoch.Add(time.Duration(i)*time.Second))
	}
	var names []string
	for _, m := range r.Members() {
		names = append(names, m.Name)
	}
	if got := strings.Join(names, " "); got != "alive n3 n4" {
		t.Errorf("the roster has %s", got)
	}
}

// All current members are listed, the number of departed members is bounded, and the list is sorted.
func TestRosterInvariants(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		limit := rapid.IntRange(0, 3).Draw(t, "limit")
		r := NewRoster(time.Minute, limit)
		now := epoch
		for range rapid.IntRange(1, 20).Draw(t, "steps") {
			now = now.Add(time.Duration(rapid.IntRange(0, 40).Draw(t, "seconds")) * time.Second)
			seen := drawMembers(t)
			r.Merge(seen, now)
			checkRoster(t, r, seen, limit)
		}
	})
}

func drawMembers(t *rapid.T) []Member {
	var seen []Member
	for i := range 8 {
		if liveness := Liveness(rapid.IntRange(0, 3).Draw(t, "liveness")); liveness != 0 {
			seen = append(seen, node(fmt.Sprint("n", i), liveness))
		}
	}
	return seen
}

func checkRoster(t *rapid.T, r *Roster, seen []Member, limit int) {
	gone, part := 0, 0
	members := r.Members()
	for i, m := range members {
		if m.State.Gone() && !r.isSettling(Origin{m.Role, m.Name}) {
			gone++
		} else {
			part++
		}
		if i > 0 && members[i-1].Name >= m.Name {
			t.Fatalf("%s comes after %s", m.Name, members[i-1].Name)
		}
	}
	for _, m := range seen {
		if !m.State.Gone() {
			part--
		}
	}
	if gone > limit || part != 0 {
		t.Fatalf("%d gone members, want at most %d; %d present members too many", gone, limit, part)
	}
}

func TestPersistentLowerSequenceIsAccepted(t *testing.T) {
	r := NewRoster(time.Hour, 10)
	known, lower := node("a", Alive), node("a", Alive)
	known.Facts.Revision, known.Sequence = 7, 100
	lower.Facts.Revision, lower.Sequence = 8, 1
	for _, step := range []struct {
		after    time.Duration
		seen     Member
		revision uint64
	}{
		{0, known, 7},
		{time.Second, lower, 7},
		{2 * time.Second, known, 7}, // the member has refuted it
		{3 * time.Second, lower, 7},
		{12 * time.Second, lower, 7},
		{13 * time.Second, lower, 8},
		{14 * time.Second, lower, 8},
	} {
		r.Merge([]Member{step.seen}, epoch.Add(step.after))
		if got := r.Members()[0].Facts.Revision; got != step.revision {
			t.Errorf("after %s: revision %d, want %d", step.after, got, step.revision)
		}
	}
}
