package http3conn

import (
	"io"
	"strings"
	"testing"

	"github.com/quic-go/qpack"
)

// Package qpack decodes what this package encodes.
func TestEncodedHeaders(t *testing.T) {
	for name := range staticNames {
		checkField(t, name, "value")
	}
	checkField(t, "X-Custom", "")
	checkField(t, strings.Repeat("X-Long", 30), strings.Repeat("v", 70_000))
	for status := 100; status < 600; status++ {
		got := decode(t, appendStatus([]byte{0, 0}, status))
		if len(got) != 1 || got[0].Name != ":status" ||
			got[0].Value != string([]byte{'0' + byte(status/100), '0' + byte(status/10%10), '0' + byte(status%10)}) {
			t.Errorf("%d: %v", status, got)
		}
	}
}

func checkField(t *testing.T, name, value string) {
	t.Helper()
	got := decode(t, appendField([]byte{0, 0}, []byte(name), []byte(value)))
	if len(got) != 1 || got[0].Name != strings.ToLower(name) || got[0].Value != value {
		t.Errorf("%s: %.100v", name, got)
	}
}

func decode(t *testing.T, section []byte) (fields []qpack.HeaderField) {
	t.Helper()
	for next := qpack.NewDecoder().Decode(section); ; {
		f, err := next()
		if err == io.EOF {
			return fields
		}
		if err != nil {
			t.Fatal(err)
		}
		fields = append(fields, f)
	}
}
