package datafile

import (
	"errors"
	"testing"
)

type sample struct {
	Name string `json:"name"`
	Note string `json:"note,omitempty"`
}

func TestUnknownKeysAreKept(t *testing.T) {
	var s sample
	unknown, err := Decode([]byte(`{"name": "n1", "later": {"a": [1, 2]}, "version": 1}`), &s, 1)
	if err != nil || s.Name != "n1" {
		t.Fatal(s, err)
	}
	s.Note = "changed"
	data, err := Encode(s, unknown)
	if want := `{"name":"n1","note":"changed","later":{"a":[1,2]},"version":1}`; err != nil || string(data) != want {
		t.Errorf("%s, %v, want %s", data, err, want)
	}
}

func TestHigherVersionIsAnError(t *testing.T) {
	var s sample
	_, err := Decode([]byte(`{"name": {"first": "n", "last": 1}, "version": 2}`), &s, 1)
	var version *VersionError
	if !errors.As(err, &version) || version.Version != 2 || version.Known != 1 {
		t.Errorf("the error is %v", err)
	}
}

func TestInvalidObjects(t *testing.T) {
	for _, data := range []string{"", "[]", "{", "{}{}", `{"version":"x"}`, `{"name":1}`} {
		if _, err := Decode([]byte(data), &sample{}, 1); err == nil {
			t.Errorf("%q is accepted", data)
		}
	}
}
