package visible

import (
	"encoding/json"
	"testing"
	"unicode/utf8"
)

func TestText(t *testing.T) {
	for text, want := range map[string]string{
		"plain\ttext\n": "plain\ttext\n", "é 日本 ✓": "é 日本 ✓", "": "",
		"a\x1b[31mred": `a\x1b[31mred`, "\u009b31m": `\x9b31m`, "\x7f\r": `\x7f\x0d`, "a\u202egnp.exe": `a\u202egnp.exe`,
		"pay\u200bpal\ufeff": `pay\u200bpal\ufeff`, "\u2028\u2029": `\u2028\u2029`, "\U000e0041": `\U000e0041`,
		"\uffff": `\uffff`, "a\xffb": `a\xffb`, "\ufffd": "\ufffd",
		"👩\u200d💻 می\u200cخواهم": "👩\u200d💻 می\u200cخواهم", "pay\u200dpal": `pay\u200dpal`,
	} {
		if got := Text(text); got != want {
			t.Errorf("%q: got %s, want %s", text, got, want)
		}
		if Is(text) != (text == want) {
			t.Errorf("%q: Is is %v", text, Is(text))
		}
	}
}

func FuzzJSONKeepsItsMeaning(f *testing.F) {
	f.Add("a\u009b\u202e\U000e0041")
	f.Fuzz(func(t *testing.T, text string) {
		if !utf8.ValidString(text) {
			return
		}
		data, err := json.Marshal(text)
		if err != nil {
			t.Fatal(err)
		}
		var back string
		if err := json.Unmarshal([]byte(JSON(string(data))), &back); err != nil || back != text || !Is(JSON(string(data))) {
			t.Errorf("%q became %q, %v", text, back, err)
		}
	})
}

func TestShortIsBoundedAndValid(t *testing.T) {
	for text, want := range map[string]string{
		"edge-1":        "edge-1",
		"edge\x1b[2J":   `edge\x1b[2…`,
		"ééééééé":       "ééééé…",
		"aéééééé":       "aéééé…",
		"0123456789":    "0123456789",
		"0123456789\n…": "0123456789…",
	} {
		if got := Short(text, 10); got != want {
			t.Errorf("Short(%q) is %q, want %q", text, got, want)
		}
	}
}
