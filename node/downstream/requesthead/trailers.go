package requesthead

import (
	"golang.org/x/net/http/httpguts"

	"github.com/pyserve/pyserve/node/wire/http1"
)

// Trailers collects a request's trailers. The zero value is ready to use.
type Trailers struct {
	section   []byte
	count     int
	malformed bool
}

// AddTrailer adds a trailer. It accepts only trailers that are valid in HTTP/1.1.
func AddTrailer[T http1.Text](t *Trailers, name, value T) {
	t.count++
	out, err := http1.AppendField(t.section, name, value)
	if err != nil || t.count > http1.MaxTrailers || len(out)+len("\r\n") > http1.MaxTrailer ||
		!isFieldName(name) || string(name) == "upgrade" || !httpguts.ValidTrailerHeader(string(name)) {
		t.malformed = true
		return
	}
	t.section = out
}

// Reset clears the trailers.
func (t *Trailers) Reset() { *t = Trailers{section: t.section[:0]} }

// Count returns the number of trailers.
func (t *Trailers) Count() int { return t.count }

// Err returns ErrMalformed if a trailer is invalid.
func (t *Trailers) Err() error {
	if t.malformed {
		return ErrMalformed
	}
	return nil
}

// Finish appends the body's last chunk and the forwardable trailers. The error is ErrMalformed or an
// [http1.Reason].
func (t *Trailers) Finish(dst []byte, request *http1.Head) ([]byte, error) {
	if t.malformed {
		return dst, ErrMalformed
	}
	begin := len(dst)
	dst = http1.AppendHeadEnd(append(http1.AppendLastChunk(dst), t.section...))
	if t.count == 0 {
		return dst, nil
	}
	body := new(http1.Body)
	body.Reset(request)
	if _, _, err := body.Next(dst[begin:]); err != nil {
		return dst[:begin], err
	}
	return http1.AppendTrailers(dst[:begin:begin], body.Trailer()), nil
}
