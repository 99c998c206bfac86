package credentials

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"
)

func TestAPIKeys(t *testing.T) {
	const shop, cron = "3f2a9b1c77d04e5f", "0123456789abcdef"
	file := fmt.Sprintf("\uFEFF# partners\r\nshop: %s\r\nshop:%x\r\ncron:sha256:%x\r\n", shop, shop, sha256.Sum256([]byte(cron)))
	keys, warnings, wrong := ParseAPIKeys([]byte(file))
	if wrong != nil || warnings != nil || keys.Len() != 3 {
		t.Fatal(wrong, warnings)
	}
	again, _, wrong := ParseAPIKeys(keys.Text())
	if wrong != nil || string(again.Text()) != string(keys.Text()) || strings.Contains(string(keys.Text()), shop) {
		t.Errorf("%v: the normalized file is %s", wrong, keys.Text())
	}
	for key, want := range map[string]string{shop: "shop", cron: "cron", "": "", "sha256:" + cron: "", shop + "0": ""} {
		if name, ok := again.Name([]byte(key)); name != want || ok != (want != "") {
			t.Errorf("%q is the key of %q", key, name)
		}
	}
}

func TestSuspiciousAPIKeys(t *testing.T) {
	const secret = "hunter2hunter2hunter2"
	for key, want := range map[string]string{
		`"` + secret + `"`:     "is quoted",
		`'` + secret + `'`:     "is quoted",
		secret + ":till-march": "a comment",
		secret + "#old":        "a comment",
		secret + "," + secret:  "list separator",
		"SHA256:" + secret:     "unsupported prefix",
		"sha512:" + secret:     "unsupported prefix",
		"$2y$05$" + secret:     "htpasswd hash",
		"$apr1$" + secret:      "htpasswd hash",
		"{SHA}" + secret:       "htpasswd hash",
		"${" + secret + "}":    "placeholder",
		"<" + secret + ">":     "placeholder",
		"sk_live-" + secret:    "[]",
		secret + "+/.==":       "[]",
	} {
		keys, warnings, wrong := ParseAPIKeys([]byte("shop:" + key))
		if wrong != nil {
			t.Fatalf("%s: %v", key, wrong)
		}
		got := fmt.Sprint(warnings)
		if !strings.Contains(got, want) {
			t.Errorf("%s: got warnings %s, want %q", key, got, want)
		}
		if strings.Contains(got, "hunter2") {
			t.Errorf("%s: the warning reveals the key: %s", key, got)
		}
		if _, ok := keys.Name([]byte(key)); !ok {
			t.Errorf("%s: the literal key is rejected, want it accepted", key)
		}
	}
}

func TestUnusableAPIKeys(t *testing.T) {
	for line, want := range map[string]string{
		"hunter2hunter2hunter2":                  "malformed entry",
		"a b:hunter2hunter2hunter2":              "malformed entry",
		":hunter2hunter2hunter2":                 "malformed entry",
		"shop:hunter2":                           "key too short: 7 characters",
		"shop:hunter2 hunter2 hunter2":           "the key must be at most 1024 printable",
		"shop:sha256:hunter2":                    "invalid hash after sha256:",
		"x:0123456789abcdef\ny:0123456789abcdef": "duplicate of the key for x",
	} {
		_, _, wrong := ParseAPIKeys([]byte(line))
		if len(wrong) != 1 || !strings.Contains(wrong[0].Error(), ": "+want) || strings.Contains(wrong[0].Error(), "hunter2") {
			t.Errorf("%s: %v", line, wrong)
		}
	}
}
