package arguments

import (
	"fmt"
	"testing"
)

func TestHide(t *testing.T) {
	const key = "-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n"
	const hidden = "<hidden: looks like file content>"
	for _, tt := range []struct{ format, arg, want string }{
		{"unknown command %q", key, "unknown command " + hidden},
		{"no node %s", key, "no node " + hidden},
		{"no node %s", "a-long-but-ordinary-name", "no node a-long-but-ordinary-name"},
	} {
		if got := Hide(fmt.Errorf(tt.format, tt.arg), []string{"get", tt.arg}).Error(); got != tt.want {
			t.Errorf("Hide(%q with %q) = %q, want %q", tt.format, tt.arg, got, tt.want)
		}
	}
}
