package http2

import (
	"bytes"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// checkResponse validates a header section and returns its status, or 200 for trailers. It rejects anything
// that would change meaning in HTTP/1.1 (RFC 9113 sections 8.2 and 8.3). Errors are of type [http1.Reason].
func checkResponse(f *Fields, trailer bool) (status int, err error) {
	if trailer {
		status = 200
	}
	for i := range f.Len() {
		name, value := f.At(i)
		if len(name) > 0 && name[0] == ':' {
			if trailer || i > 0 || string(name) != ":status" || len(value) != 3 {
				return 0, http1.BadStatusLine
			}
			for _, digit := range value {
				if digit < '0' || digit > '9' {
					return 0, http1.BadStatus
				}
				status = status*10 + int(digit-'0')
			}
			continue
		}
		if !validName(name) {
			return 0, http1.BadName
		}
		if err := http1.CheckValue(trim(value)); err != nil {
			return 0, err
		}
	}
	if status < 100 || status == 101 { // HTTP/2 has no upgrades
		return 0, http1.BadStatus
	}
	return status, nil
}

// trim removes surrounding whitespace, which some servers send although RFC 9113 section 8.2.1 forbids it.
func trim(value []byte) []byte { return bytes.Trim(value, " \t") }

// nameCharacters marks the token characters (RFC 9110 section 5.6.2), excluding upper-case letters.
var nameCharacters = func() (valid [256]bool) {
	for _, c := range []byte("!#$%&'*+-.^_`|~0123456789abcdefghijklmnopqrstuvwxyz") {
		valid[c] = true
	}
	return valid
}()

func validName(name []byte) bool {
	for _, c := range name {
		if !nameCharacters[c] {
			return false
		}
	}
	return len(name) > 0
}
