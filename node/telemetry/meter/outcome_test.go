package meter

import "testing"

func TestPathsTellARelapseFromTheUsual(t *testing.T) {
	outcomes := map[rune]Outcome{'2': Success, '3': Redirected, '4': Rejected, '5': Failed}
	// A digit is a status class, "|" a new config, and "t" makes the next outcome a trial.
	for history, want := range map[string]bool{
		"44": false, "55": false, "33": false,
		"24": true, "244": true, "23": true, "25": true, "2525": true, "34": true,
		"2424": false, "2323": false, "2423": true, "242|4": false,
		"24|24": true, "2t424": true, "24t24": true,
	} {
		paths, trial, got := new(Paths), false, false
		for _, step := range history {
			switch step {
			case '|':
				paths.ConfigChanged()
			case 't':
				trial = true
			default:
				got, trial = paths.Observe(PathKey(0, []byte("a"), []byte("/")), outcomes[step], trial), false
			}
		}
		if got != want {
			t.Errorf("%s: unusual = %t, want %t", history, got, want)
		}
		if paths.Observe(PathKey(1, []byte("a"), []byte("/")), Failed, false) {
			t.Errorf("%s: another method counts as the same path", history)
		}
	}
}
