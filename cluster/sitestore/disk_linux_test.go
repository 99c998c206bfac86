package sitestore

import (
	"os"
	"testing"
)

func TestStampOfLocalMatchesStampOf(t *testing.T) {
	f, err := os.CreateTemp(t.TempDir(), "")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	for range 2 {
		f.WriteString("more")
		want, _ := StampOf(f)
		if got, err := StampOfLocal(f); got != want {
			t.Errorf("got %v, %v; want %v", got, err, want)
		}
	}

	f.Close()
	if _, err := StampOfLocal(f); err == nil {
		t.Error("got no error for a closed file")
	}
}

func TestUnknownFileSystemIsNotLocal(t *testing.T) {
	f, err := os.Open("/proc/self/status")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if IsLocal(f) {
		t.Error("procfs counts as local")
	}
}
