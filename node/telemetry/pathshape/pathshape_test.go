package pathshape

import (
	"fmt"
	"slices"
	"testing"
)

func shapesOf(paths ...string) []string {
	in := make([]Path, 0, len(paths))
	for _, p := range paths {
		in = append(in, Path{Path: []byte(p)})
	}
	return Of(in)
}

func TestOnlySharedWordsRemain(t *testing.T) {
	for _, tt := range []struct{ path, shape string }{
		{"/", "/"},
		{"/health", "/health"},
		{"/api/v2/orders", "/api/v2/orders"},
		{"/get-started/index.html", "/get-started/index.html"},
		{"/shop/", "/shop/"},
		{"/a//b", "/a//b"},
		{"/users/17", "/users/*"},
		{"/users/alice", "/users/*"},
		{"/users/alice/orders", "/users/*/orders"},
		{"/order/2f1c9a30-7b1e-4e0a-9a55-0c6a2f8f3d11", "/order/*"},
		{"/login/alice@example.com", "/login/*"},
		{"/login/alice%40example.com", "/login/*"},
		{"/people/john.smith", "/people/*"},
		{"/reset/dGhpcyBpcyBhIHRva2Vu", "/reset/*"},
		{"/reset/kqzxvbtrwpfj", "/reset/*"},
		{"/reset/abababababababababab", "/reset/*"},
		{"/reset/deadbeef01", "/reset/*"},
		{"/share/ABBA", "/share/*"},
		{"/file/%E2%82%AC", "/file/*"},
		{"/a/b/c/d/e/f/g/h", "/a/b/c/d/e/f/g/h"},
		{"/a/b/c/d/e/f/g/h/i", "/a/b/c/d/e/f/g/*"},
	} {
		if got := shapesOf(tt.path, tt.path)[0]; got != tt.shape {
			t.Errorf("%s, twice, has the shape %s, want %s", tt.path, got, tt.shape)
		}
	}
}

func TestUniqueSegmentsAreHidden(t *testing.T) {
	got := shapesOf("/health", "/secret", "/health/live", "/health/ready")
	if want := []string{"/health", "/*", "/health/*", "/health/*"}; !slices.Equal(got, want) {
		t.Errorf("the shapes are %q, want %q", got, want)
	}
}

func TestManyWordsInOnePlaceAreNames(t *testing.T) {
	var paths []string
	for a := 'a'; a <= 'z'; a++ {
		for _, b := range "ae" {
			one := fmt.Sprintf("/profile/%cara%c/edit", a, b)
			paths = append(paths, one, one)
		}
	}
	for i, got := range shapesOf(paths...) {
		if got != "/profile/*/edit" {
			t.Fatalf("%s has the shape %s", paths[i], got)
		}
	}
}

func TestConfiguredSegmentsAreKept(t *testing.T) {
	got := Of([]Path{{Path: []byte("/t/4711/x9x9"), Known: len("/t/4711")}})
	if got[0] != "/t/4711/*" {
		t.Errorf("the shape is %s", got[0])
	}
}
