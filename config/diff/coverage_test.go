package diff

import (
	"math/rand/v2"
	"regexp"
	"slices"
	"testing"
)

func TestIncludesAgreesWithPackageRegexp(t *testing.T) {
	texts := []string{""}
	for i := 0; len(texts[i]) < 5; i++ {
		for _, c := range "aAb/" {
			texts = append(texts, texts[i]+string(c))
		}
	}
	atoms := []string{"a", "b", "/", ".", "a*", "[ab]", "[^a]", "(?i:a)", "(a|/)", "b?", "^", "$", `\b`}
	random := rand.New(rand.NewPCG(1, 2))
	generate := func() (regex string) {
		for range 1 + random.IntN(3) {
			regex += atoms[random.IntN(len(atoms))]
		}
		return regex
	}
	for range 1000 {
		wide, narrow := regexp.MustCompile(generate()), regexp.MustCompile(generate())
		want := !slices.ContainsFunc(texts, func(s string) bool { return narrow.MatchString(s) && !wide.MatchString(s) })
		if got := includes(wide.String(), narrow.String(), nil); got != want {
			t.Errorf("includes(%q, %q) = %t, want %t", wide, narrow, got, want)
		}
	}
}

func TestIncludesGivesUpOnExponentialRegexes(t *testing.T) {
	if includes("a.{40}$|b", "a.{40}$", nil) {
		t.Error("got true, want false")
	}
}
