package yamltext

import "testing"

// FuzzParse checks that Parse terminates and returns either a tree or problems with a line and a message.
func FuzzParse(f *testing.F) {
	for _, text := range []string{
		"server: {port: 80}\n", "\xff\xfes\x00:\x00", "%YAML 1.2\n---\na: 1\n...\n---\n", "```yaml\na: 1\n```", `{"a": "\/\ud83d\ude00"}`,
		"{// a\n\"b\": 1 /* c\n*/ \"d\": [}\n\"e\"\n/*", "a:\n -\tb:1\n\t\n<<<<<<< c\n • d = 8_080\u2028\n",
		"a:\u00a0{{ x }}\n“b: c”：1\n– |\n  {% d %}\n", "a: &a [*a]\n", "a: [\n", "\ta: 1\n",
	} {
		f.Add([]byte(text))
	}
	f.Fuzz(func(t *testing.T, document []byte) {
		if len(document) > 64<<10 {
			return // longer input is slow and finds nothing new
		}
		root, problems := Parse(document)
		if (root == nil) != (len(problems) > 0) {
			t.Fatalf("the tree is nil: %v, problems: %v", root == nil, problems)
		}
		for _, p := range problems {
			if p.Line < 1 || p.Message == "" {
				t.Fatalf("a problem without line or message: %+v", p)
			}
		}
	})
}
