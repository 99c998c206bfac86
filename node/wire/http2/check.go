package http2

import (
	"bytes"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// checkResponse returns the status of a header section, or 200 for a trailer section. It rejects everything that could mean something else in
// HTTP/1.1 (RFC 9113 sections 8.2 and 8.3). Errors are a [http1.Reason].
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

// trim removes the whitespace around a value, which has no meaning. Some servers send it, although RFC 9113 section 8.2.1 forbids it.
func trim(value []byte) []byte { return bytes.Trim(value, " \t") }

// nameCharacters are those of a token (RFC 9110 section 5.6.2) without upper-case letters.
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
