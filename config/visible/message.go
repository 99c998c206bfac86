package visible

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"
)

// Count formats a number and a noun, as in "1 route" or "2 routes".
func Count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// ShortWord truncates a word or number for a message.
func ShortWord(text string) string {
	if len(text) > 24 {
		return text[:24] + "…"
	}
	return text
}

// Duration formats a duration without trailing zero units: "1h", not "1h0m0s".
func Duration(d time.Duration) string {
	s := d.String()
	if strings.HasSuffix(s, "m0s") {
		s = strings.TrimSuffix(s, "0s")
	}
	if strings.HasSuffix(s, "h0m") {
		s = strings.TrimSuffix(s, "0m")
	}
	return s
}

// Nearest returns the candidate with the smallest edit distance to word. It returns "" if that distance exceeds
// a third of word's length, clamped to between 1 and 3.
func Nearest(word string, candidates []string) string {
	const longest = 64 // no key is longer, and distance is quadratic
	if len(word) > longest {
		return ""
	}
	word = Fold(word)
	best, bestDistance := "", max(1, min(3, len(word)/3))+1
	for _, candidate := range candidates {
		if d := Distance(word, Fold(candidate)); d < bestDistance {
			best, bestDistance = candidate, d
		}
	}
	return best
}

// Closest returns the n candidates most similar to word, regardless of distance. Candidates that share a word
// with it, as rate_limit does with limit_req, come first.
func Closest(word string, candidates []string, n int) []string {
	word = strings.ToLower(word[:min(len(word), 64)])
	parts := strings.FieldsFunc(word, func(c rune) bool { return c < 'a' || c > 'z' })
	score := func(candidate string) float64 {
		a, b := Fold(word), Fold(candidate)
		d := float64(Distance(a, b)) / float64(max(len(a), len(b), 1))
		for _, part := range parts {
			if len(part) >= 3 && strings.Contains(b, strings.TrimSuffix(part, "s")) {
				d--
			}
		}
		return d
	}
	sorted := slices.SortedStableFunc(slices.Values(candidates), func(a, b string) int { return cmp.Compare(score(a), score(b)) })
	return sorted[:min(n, len(sorted))]
}

// Fold lowercases word and removes hyphens, underscores and spaces.
func Fold(word string) string {
	return strings.Map(func(c rune) rune {
		if c == '-' || c == '_' || c == ' ' {
			return -1
		}
		return c
	}, strings.ToLower(word))
}

// Distance returns the optimal string alignment distance between a and b.
func Distance(a, b string) int {
	before, last, row := make([]int, len(b)+1), make([]int, len(b)+1), make([]int, len(b)+1)
	for j := range last {
		last[j] = j
	}
	for i := 1; i <= len(a); i++ {
		row[0] = i
		for j := 1; j <= len(b); j++ {
			substitution := last[j-1]
			if a[i-1] != b[j-1] {
				substitution++
			}
			row[j] = min(last[j]+1, row[j-1]+1, substitution)
			if i > 1 && j > 1 && a[i-1] == b[j-2] && a[i-2] == b[j-1] {
				row[j] = min(row[j], before[j-2]+1)
			}
		}
		before, last, row = last, row, before
	}
	return last[len(b)]
}

// OneOf formats alternatives, as in "prefix, exact or regex".
func OneOf(words []string) string {
	if len(words) < 2 {
		return strings.Join(words, "")
	}
	return strings.Join(words[:len(words)-1], ", ") + " or " + words[len(words)-1]
}

// credentials matches the user name and password in a URL.
var credentials = regexp.MustCompile(`://[^/\s@]*:[^/\s]*@`)

// Quote quotes text for a message. It escapes control characters, redacts URL credentials and truncates at 80
// bytes.
func Quote(text string) string {
	const longest = 80
	if strings.Contains(text, "@") {
		text = credentials.ReplaceAllString(text, "://…@")
	}
	if len(text) <= longest {
		return strconv.Quote(text)
	}
	cut := longest
	for cut > 0 && !utf8.RuneStart(text[cut]) {
		cut--
	}
	return strconv.Quote(text[:cut]) + "…"
}
