package proxyproto

import (
	"bytes"
	"net/netip"
	"testing"
)

func TestAppendRoundTrip(t *testing.T) {
	v4, v6 := netip.MustParseAddrPort("192.0.2.1:65535"), netip.MustParseAddrPort("[2001:db8::1]:443")
	for _, want := range []Header{{}, {v4, v4}, {v6, v6}, {v4, v6}, {v6, v4}} {
		for version := 1; version <= 2; version++ {
			wire := bytes.NewBuffer(want.Append(nil, version))
			if got, err := Read(wire); got != want || err != nil || wire.Len() > 0 {
				t.Errorf("version %d: got %v, %v and %d more bytes, want %v", version, got, err, wire.Len(), want)
			}
		}
	}
}
