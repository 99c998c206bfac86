package compression

import (
	"strings"
	"testing"
)

func TestBackendETagsAreRestored(t *testing.T) {
	for _, tag := range []string{`"abc"`, `""`, `"a,b"`, `W/"abc"`, `W/"a W/b"`, "unquoted", `"`} {
		marked := string(AppendTag(nil, []byte(tag)))
		if strings.HasPrefix(tag, `"`) && len(tag) > 1 && !strings.HasPrefix(marked, `W/"`) {
			t.Errorf("%s is strong: %s", tag, marked)
		}
		for before, list := range map[string]string{
			"": marked, `W/"x", `: `W/"x", ` + marked,
		} {
			if got := string(AppendOriginals(nil, []byte(list))); got != before+tag {
				t.Errorf("%s came back as %s, want %s", list, got, before+tag)
			}
		}
	}
}

// FuzzOriginals checks that a list without proxy-generated ETags is unchanged.
func FuzzOriginals(f *testing.F) {
	f.Add(`W/"a", "b,c" ,*`)
	f.Fuzz(func(t *testing.T, list string) {
		if got := string(AppendOriginals(nil, []byte(list))); got != list && !strings.Contains(list, mark) {
			t.Errorf("%q became %q", list, got)
		}
	})
}
