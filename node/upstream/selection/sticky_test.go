package selection

import (
	"bytes"
	"testing"
)

func TestSameSecretsKeepTheTokens(t *testing.T) {
	c, shared := NewCookies(), [][]byte{bytes.Repeat([]byte{1}, 32), bytes.Repeat([]byte{2}, 32)}
	var made []*keys
	for range 2 { // as on every new control stream
		if err := c.SetSecrets(shared); err != nil {
			t.Fatal(err)
		}
		made = append(made, c.keys.Load())
	}
	if made[0] != made[1] {
		t.Error("the same secrets made other keys")
	}
}

func TestCookieIn(t *testing.T) {
	for _, c := range []struct {
		field, want string
		ok          bool
	}{
		{"a=1", "1", true}, {"b=2; a=1", "1", true}, {"b=2;a=1;a=3", "1", true},
		{" a=1 ; b", "1", true}, {`a="1"`, "1", true}, {"a=", "", true},
		{"a=b=c", "b=c", true}, {`a="`, `"`, true}, {"", "", false}, {"a", "", false},
		{"aa=1", "", false}, {"A=1", "", false}, {"b=a=1", "", false}, {";;;", "", false},
	} {
		if got, ok := cookieIn([]byte(c.field), "a"); string(got) != c.want || ok != c.ok {
			t.Errorf("%q: %q %t", c.field, got, ok)
		}
	}
}

func FuzzCookieIn(f *testing.F) {
	f.Add([]byte(`a="1"; b=2`))
	f.Add([]byte(";=; a=;"))
	f.Fuzz(func(t *testing.T, field []byte) {
		value, ok := cookieIn(bytes.Clone(field), "a")
		if ok && !bytes.Contains(field, append([]byte("a="), value...)) && !bytes.Contains(field, append([]byte(`a="`), value...)) {
			t.Fatalf("%q is not in %q", value, field)
		}
		if ok && bytes.IndexByte(value, ';') >= 0 {
			t.Fatalf("%q", value)
		}
	})
}
