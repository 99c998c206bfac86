package credentials

import "testing"

func FuzzParse(f *testing.F) {
	for _, seed := range []string{
		"-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----\n",
		"\uFEFF-----BEGIN A-----MAA-----END A----------BEGIN B-----\nx: y\n\n-----END B-----",
		"-----BEGIN ", "-----BEGIN X\n-----END X-----", `-----BEGIN A-----\nMAA=\n-----END A-----`, "-\x00-\x00", "0\x00",
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		for _, block := range ParsePEM(data) {
			if (block.Problem == "") == (len(block.DER) == 0) && !block.Encrypted {
				t.Fatalf("%+v", block)
			}
		}
	})
}
