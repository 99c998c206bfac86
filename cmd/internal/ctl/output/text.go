package output

import (
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// Count formats n with noun, pluralized.
func Count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// OrEmpty returns list, or an empty slice if list is nil, so that it is not encoded as JSON null.
func OrEmpty(list []string) []string {
	if list == nil {
		return []string{}
	}
	return list
}

func YesNo(b bool) string {
	if b {
		return "yes"
	}
	return "no"
}

// JoinList joins a list with commas. Unless all is set, it shortens a long list.
func JoinList(list []string, all bool) string {
	const few = 3
	if all || len(list) <= few {
		return strings.Join(list, ",")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(list[:few], ","), len(list)-few)
}

// Thousands formats n with thousands separators, as in 48,210.
func Thousands(n uint64) string {
	text := fmt.Sprint(n)
	for i := len(text) - 3; i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

// RFC3339 formats t in UTC, or returns "" if it is nil.
func RFC3339(t *timestamppb.Timestamp) string {
	if t == nil {
		return ""
	}
	return t.AsTime().UTC().Format(time.RFC3339)
}
