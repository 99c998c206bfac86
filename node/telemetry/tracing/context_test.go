package tracing

import (
	"strings"
	"testing"
)

const parent = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"

func TestParentIsRead(t *testing.T) {
	for given, want := range map[string]string{
		parent:                       parent,
		parent[:flagsAt] + "00":      parent[:flagsAt] + "00",
		parent[:flagsAt] + "02":      parent[:flagsAt] + "02",
		parent[:flagsAt] + "03":      parent[:flagsAt] + "03",
		parent[:flagsAt] + "f1":      parent, // unknown flags are cleared
		"cc" + parent[2:]:            parent,
		"cc" + parent[2:] + "-later": parent,
		"":                           "",
		parent[1:]:                   "",
		parent + "-more":             "", // version 00 allows nothing after the flags
		"cc" + parent[2:] + "later":  "",
		"ff" + parent[2:]:            "",
		strings.ToUpper(parent):      "",
		"0x" + parent[2:]:            "",
		"00-00000000000000000000000000000000-00f067aa0ba902b7-01": "",
		"00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01": "",
		"00_4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01": "",
	} {
		got := ""
		if c, ok := parseParent([]byte(given)); ok {
			got = string(appendParent(nil, c))
		}
		if got != want {
			t.Errorf("%q: %q, want %q", given, got, want)
		}
	}
}

func TestOutgoingFlags(t *testing.T) {
	random := parent[:flagsAt] + "03"
	for _, c := range []struct {
		parent  string
		ratio   float64
		trusted bool
		want    string
	}{{"", 1, true, "01"}, {"", 0, true, "00"}, {parent, 0, true, "01"}, {random, 0, true, "03"}, {random, 1, false, "01"}} {
		r := NewPolicy(nil, c.ratio, true).Begin(begun, []byte(c.parent), c.trusted)
		if got := string(r.AppendParent(nil)[flagsAt:]); got != c.want {
			t.Errorf("%+v: got flags %s, want %s", c, got, c.want)
		}
	}
}

func TestSamplingDecision(t *testing.T) {
	unsampled := parent[:len(parent)-1] + "0"
	for _, c := range []struct {
		name               string
		part               float64
		continues, trusted bool
		parent             string
		continued, sampled bool
	}{
		{"a trusted proxy", 0, true, true, parent, true, true},
		{"a trusted proxy against sampling", 1, true, true, unsampled, true, false},
		{"a stranger", 0, true, false, parent, false, false},
		{"a stranger against sampling", 1, true, false, unsampled, false, true},
		{"a trusted proxy that passes on what it gets", 0, false, true, parent, false, false},
		{"no parent", 1, true, true, "", false, true},
		{"a malformed parent", 0, true, true, "01", false, false},
	} {
		r := NewPolicy(nil, c.part, c.continues).Begin(begun, []byte(c.parent), c.trusted)
		same := strings.Contains(string(r.AppendParent(nil)), parent[3:35])
		if r.Continues() != c.continued || same != c.continued || r.Sampled() != c.sampled {
			t.Errorf("%s: continued %t, same trace %t, sampled %t", c.name, r.Continues(), same, r.Sampled())
		}
	}
}

func TestFractionOfTracesIsSampled(t *testing.T) {
	p, sampled := NewPolicy(nil, 0.25, true), 0
	for range 10_000 {
		if p.Begin(begun, nil, false).Sampled() {
			sampled++
		}
	}
	if sampled < 2200 || sampled > 2800 {
		t.Errorf("%d of 10000 are sampled, want about 2500", sampled)
	}
}
