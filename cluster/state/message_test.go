package state

import (
	"bytes"
	"reflect"
	"strings"
	"testing"

	"github.com/pyserve/pyserve/cluster/trust/voucher"
)

func largestMessage() Message {
	return Message{
		Origin:   Origin{RoleControl, "c" + strings.Repeat("x", maxName-1)},
		Sequence: ^uint64(0), Topic: 255,
		Payload:   bytes.Repeat([]byte{1}, MaxPayload),
		Signature: bytes.Repeat([]byte{2}, voucher.SignatureSize),
	}
}

// encodedMessage encodes a message with its signature.
func encodedMessage(m Message) []byte { return append(m.EncodeUnsigned(), m.Signature...) }

func TestMessageRoundTrip(t *testing.T) {
	for _, want := range []Message{
		largestMessage(),
		{Origin: Origin{RoleNode, "n1"}, Payload: []byte{}, Signature: make([]byte, voucher.SignatureSize)},
	} {
		if err := want.Check(); err != nil {
			t.Fatal(err)
		}
		got, unsigned, err := DecodeMessage(encodedMessage(want))
		if err != nil || !reflect.DeepEqual(got, want) || !bytes.Equal(unsigned, want.EncodeUnsigned()) {
			t.Errorf("%+v came back as %+v, %v", want, got, err)
		}
	}
}

func TestDecodeTruncatedMessage(t *testing.T) {
	whole := encodedMessage(largestMessage())
	for n := range whole {
		if m, _, err := DecodeMessage(whole[:n]); err == nil {
			t.Fatalf("%d of %d bytes are %+v", n, len(whole), m)
		}
	}
	if _, _, err := DecodeMessage(append(whole, 0)); err == nil {
		t.Error("trailing data is accepted")
	}
}

func TestMessageCheck(t *testing.T) {
	m := largestMessage()
	m.Payload = append(m.Payload, 0)
	if err := m.Check(); err == nil || !strings.Contains(err.Error(), "payload too large: 561") {
		t.Error(err)
	}
}

func FuzzDecodeMessage(f *testing.F) {
	f.Add(encodedMessage(largestMessage()))
	f.Add(encodedMessage(Message{Origin: Origin{RoleNode, "n1"}, Signature: make([]byte, voucher.SignatureSize)}))
	f.Fuzz(func(t *testing.T, b []byte) {
		if m, _, err := DecodeMessage(b); err == nil && !bytes.Equal(encodedMessage(m), b) {
			t.Errorf("%x is read as %x", b, encodedMessage(m))
		}
	})
}
