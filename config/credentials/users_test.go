package credentials

import (
	"errors"
	"strings"
	"testing"
)

// Hashes that htpasswd, openssl passwd and the reference implementation of Argon2 have made.
var hashes = map[string]string{
	"$2y$04$/YPYeQMAgb5h0DyfPbXzkefvyw/MDlJsfvB7A.RJaC.w.6Rm0FKf6":                                                           "secret",
	"$6$abc$IdWKNKTJEb8LxY7CGg8YBXlvtfZzFw7Mp/r6niK9YB2mdvgY..TKjv1T..8RadRt2qvUHYRLr/TsVArtr91iR1":                          "secret",
	"$6$rounds=1400$anotherlongsalts$POfYwTEok97VWcjxIiSOjiykti.o/pQs.wPvMxQ6Fm7I6IoYN3CmLs66x9t0oSwbtEW7o7UmJEiDwGqd8p4ur1": "a very much longer text to encrypt.  This one even stretches over morethan one line.",
	"$5$abcdefghijklmnop$e6i.F1jYPUfza0PNuz.jMxUmobBd29mNZa0w9Y2noKC":                                                        "a long password with more than thirty-two characters",
	"$apr1$abc$PZF73YJz5hJ9yyI.7OP.R.":                                                                                       "secret",
	"$apr1$abcdefgh$qY1hyAYI49FYIFeM.mtvu.":                                                                                  "a long password with more than sixteen",
	"$argon2id$v=19$m=256,t=2,p=1$c29tZXNhbHQ$nf65EOgLrQMR/uIPnA4rEsF5h7TKyQwu9U1bMCHGi/4":                                   "password",
}

func TestCheckPassword(t *testing.T) {
	for hash, password := range hashes {
		users, warnings, wrong := ParseUsers([]byte("ann:" + hash))
		if wrong != nil || strings.HasPrefix(hash, "$apr1$") != (len(warnings) == 1) {
			t.Fatalf("%s: %v, %v", hash, wrong, warnings)
		}
		if !users.Check("ann", password) {
			t.Errorf("%s: the password is refused", hash)
		}
		if users.Check("ann", password+"x") || users.Check("ann", "") || users.Check("bob", password) || users.Check("", password) {
			t.Errorf("%s: a wrong password or name is accepted", hash)
		}
	}
	if users, _, _ := ParseUsers(nil); users.Check("ann", "") {
		t.Error("a file without users lets one in")
	}
}

// The time of a check shows which names exist, unless an unknown name costs as much.
func TestUnknownUserCostsAHash(t *testing.T) {
	calls := 0
	users, _, _ := ParseUsers([]byte("ann:" + "$apr1$abc$PZF73YJz5hJ9yyI.7OP.R."))
	users.entries[0].matches = func(string) bool { calls++; return true }
	if users.Check("bob", "secret") || calls != 1 {
		t.Errorf("%d hashes were computed", calls)
	}
}

func TestFormsOfAUsersFile(t *testing.T) {
	const ann, bob = "ann:$apr1$abc$PZF73YJz5hJ9yyI.7OP.R.", "bob:$2y$04$/YPYeQMAgb5h0DyfPbXzkefvyw/MDlJsfvB7A.RJaC.w.6Rm0FKf6"
	for how, text := range map[string]string{
		"clean": ann + "\n" + bob + "\n", "by Windows": "\uFEFF" + bob + "\r\n" + ann + "\r\n", "comments": "# staff\n" + ann + ":Ann Smith\n\n" + bob + " ",
		"spaces": "  " + ann + "\n" + strings.Replace(bob, ":", " :", 1),
	} {
		users, _, wrong := ParseUsers([]byte(text))
		if wrong != nil || string(users.Text()) != ann+"\n"+bob+"\n" || users.Len() != 2 {
			t.Errorf("%s: %v, %q", how, wrong, users.Text())
		}
	}
}

func TestUnusableUsers(t *testing.T) {
	for line, want := range map[string]error{
		"ann:hunter2":          errPlain,
		"ann:":                 errPlain,
		"ann:{SHA}6hunter2=":   errWeakHash,
		"ann:$1$abc$hunter2":   errWeakHash,
		"ann:$y$j9T$hunter2$x": errUnknownHash,
		"ann:$2y$04$hunter2":   errMalformed,
		"ann:$2y$99$/YPYeQMAgb5h0DyfPbXzkefvyw/MDlJsfvB7A.RJaC.w.6Rm0FKf6": errMalformed,
		"ann:$2y$31$/YPYeQMAgb5h0DyfPbXzkefvyw/MDlJsfvB7A.RJaC.w.6Rm0FKf6": errExpensive,
		"ann:$6$hunter2":       errMalformed,
		"ann:$6$rounds=x$a$b":  errMalformed,
		"ann:$6$rounds=1000$a": errMalformed,
		"ann:$6$rounds=999999999$abc$" + strings.Repeat("a", 86): errExpensive,
		"ann:$apr1$abc":            errMalformed,
		"ann:$argon2id$v=19$m=256": errMalformed,
		"ann:$argon2id$v=19$m=99999999,t=2,p=1$c29tZXNhbHQ$nf65EOgLrQMR/uIPnA4rEsF5h7TKyQwu9U1bMCHGi/4": errExpensive,
		"ann:$argon2id$v=19$m=256,t=0,p=1$c29tZXNhbHQ$nf65EOgLrQMR/uIPnA4rEsF5h7TKyQwu9U1bMCHGi/4":      errMalformed,
	} {
		users, _, wrong := ParseUsers([]byte("# staff\n" + line))
		if users != nil || len(wrong) != 1 || !errors.Is(wrong[0], want) || !strings.HasPrefix(wrong[0].Error(), "line 2: ") || strings.Contains(wrong[0].Error(), "hunter2") {
			t.Errorf("%s: %v", line, wrong)
		}
	}
	const hash = ":$apr1$abc$PZF73YJz5hJ9yyI.7OP.R.\n"
	for text, want := range map[string]string{
		"hunter2":                   "line 1: malformed entry: write NAME:HASH, as htpasswd -B does",
		hash:                        "line 1: malformed entry: write NAME:HASH, as htpasswd -B does",
		"a\x01" + hash:              "line 1: the user name is too long or contains an invisible character: retype it",
		"\u200bann" + hash:          "line 1: the user name is too long or contains an invisible character: retype it",
		"ann" + hash + "ann" + hash: "line 2: duplicate of the user on line 1: delete one entry",
	} {
		if _, _, wrong := ParseUsers([]byte(text)); len(wrong) != 1 || wrong[0].Error() != want {
			t.Errorf("%q: %v", text, wrong)
		}
	}
}

func FuzzParseUsers(f *testing.F) {
	for hash := range hashes {
		f.Add("ann:" + hash + "\nbob:{SHA}x")
	}
	f.Fuzz(func(t *testing.T, file string) {
		users, _, wrong := ParseUsers([]byte(file))
		if wrong != nil {
			return
		}
		again, _, wrong := ParseUsers(users.Text())
		if wrong != nil || string(again.Text()) != string(users.Text()) {
			t.Errorf("%q is not read back: %v", users.Text(), wrong)
		}
	})
}
