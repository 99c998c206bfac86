package yamltext

import "testing"

func TestMissingPunctuation(t *testing.T) {
	for document, want := range map[string]string{
		"server:\n  port:8080\n  host: a\n":                         `2: missing space after the colon: use "port: 8080"`,
		"server:\n  port:8080 # main\n\n  # a comment\n  host: a\n": `2: missing space after the colon: use "port: 8080"`,
		"server:\n  reverse_proxy:\n    - path:/a\n      port: 1\n": `3: missing space after the colon: use "path: /a"`,
		"server:\n  host: a\n  port:8080\n":                         `3: missing space after the colon: use "port: 8080"`,
		"server:\n  port = 8080\n  host: a\n":                       `2: "=" is not a colon: use "port: 8080"`,
		"server\n  port: 8080\n":                                    `1: missing colon: use "server:"`,
		"server:\n  reverse_proxy:\n    -path: /a\n      port: 1\n": `3: missing space after the hyphen: use "- path: /a"`,
		"server:\n  reverse_proxy:\n    - path /a\n      port: 1\n": `3: missing colon: use "path: /a"`,
		"server:\r\n  port:8080\r\n  host: a\r\n":                   `2: missing space after the colon: use "port: 8080"`,
		"server:\n<<<<<<< HEAD\n  port: 1\n=======\n  port: 2\n>>>>>>> b\n": "2: unresolved merge conflict: " +
			"keep one of the two versions, and remove the lines with <<<<<<<, ======= and >>>>>>>",
	} {
		wantProblems(t, document, want)
	}
}
