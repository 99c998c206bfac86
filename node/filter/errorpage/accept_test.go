package errorpage

import "testing"

func TestPreferredMediaType(t *testing.T) {
	for accept, want := range map[string]string{
		"":                                  "text/plain",
		"*/*":                               "text/plain",
		"application/json":                  "application/json",
		"application/json, text/plain, */*": "application/json",
		"text/plain, application/json":      "text/plain",
		"text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,*/*;q=0.8": "text/html",
		"application/json;q=0.5, text/html;q=0.4":                                    "application/json",
		"text/html;q=0.4, application/json;q=0.5, */*;q=0.1":                         "application/json",
		"text/*":                                      "text/plain",
		"text/*;q=0.5, text/html":                     "text/html",
		"*/*, text/plain;q=0":                         "application/json",
		"application/*":                               "application/json",
		"APPLICATION/JSON ; Q=0.9":                    "application/json",
		"application/json;q=0":                        "text/plain",
		"image/png":                                   "text/plain",
		"application/json;q=nonsense":                 "text/plain",
		"application/json;v=1;q=0.2, text/html;q=0.1": "application/json",
		",, ;": "text/plain",
	} {
		if got := preferred(accept, defaultTypes[0]); got != want {
			t.Errorf("%q: %s, want %s", accept, got, want)
		}
	}
}

func FuzzPreferredMediaType(f *testing.F) {
	f.Add("text/html;q=0.5, */*;q=0.1")
	f.Fuzz(func(t *testing.T, accept string) {
		switch got := preferred(accept, defaultTypes[0]); got {
		case "text/plain", "application/json", "text/html":
		default:
			t.Errorf("%q: %q", accept, got)
		}
	})
}
