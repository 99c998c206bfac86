package state

import (
	"bytes"
	"reflect"
	"strings"
	"testing"
	"time"
)

func TestExchangeRoundTrip(t *testing.T) {
	want := []AgedMessage{
		{Message: []byte("first"), Age: 1500 * time.Millisecond},
		{Message: bytes.Repeat([]byte("m"), maxExchangedMessage)},
		{Message: []byte{}, Age: maxAge},
	}
	var b []byte
	for _, m := range want {
		b = AppendExchange(b, m)
	}
	if got, err := DecodeExchange(b); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("%v was decoded as %v, %v", want, got, err)
	}
}

func TestExchangeLimitsAges(t *testing.T) {
	b := AppendExchange(AppendExchange(nil, AgedMessage{Age: -time.Second}), AgedMessage{Age: 10 * maxAge})
	if got, err := DecodeExchange(b); err != nil || got[0].Age != 0 || got[1].Age != maxAge {
		t.Errorf("%v, %v", got, err)
	}
}

func TestDecodeInvalidExchange(t *testing.T) {
	valid := AppendExchange(nil, AgedMessage{Message: []byte("message")})
	for want, b := range map[string][]byte{
		"empty":                                 nil,
		"version: 1":                            {1},
		"truncated":                             valid[:len(valid)-1],
		"invalid message age: truncated":        {exchangeVersion, 0x80},
		"invalid message age: value exceeds":    bytes.Join([][]byte{{exchangeVersion}, bytes.Repeat([]byte{0xff}, 11)}, nil),
		"invalid message length: truncated":     {exchangeVersion, 1},
		"invalid message length: value exceeds": {exchangeVersion, 1, 0xff, 0x7f},
	} {
		if got, err := DecodeExchange(b); err == nil || got != nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, %v", want, got, err)
		}
	}
}

func FuzzDecodeExchange(f *testing.F) {
	f.Add(AppendExchange(AppendExchange(nil, AgedMessage{Message: []byte("message"), Age: time.Second}), AgedMessage{}))
	f.Add([]byte{exchangeVersion, 0x80, 1, 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		messages, err := DecodeExchange(b)
		if err != nil || len(messages) == 0 {
			return
		}
		var again []byte
		for _, m := range messages {
			again = AppendExchange(again, m)
		}
		if twice, err := DecodeExchange(again); err != nil || !reflect.DeepEqual(messages, twice) || len(again) > len(b) {
			t.Errorf("%x is read as %x: %v", b, again, err)
		}
	})
}
