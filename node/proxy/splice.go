package proxy

import (
	"errors"
	"fmt"
	"io"

	"github.com/pyserve/pyserve/node/upstream"
	"github.com/pyserve/pyserve/node/wire/http1"
	"github.com/pyserve/pyserve/node/wire/splice"
)

// splice forwards the rest of a large body without copying it through user space, if both connections are plain
// TCP. If ended is true, the upload is finished and out is its outcome.
func (u *upload) splice(to *upstream.Conn) (out uploadOutcome, ended bool) {
	if u.kept.on {
		return out, false
	}
	from, body := u.source.client.Unbuffered()
	if from == nil {
		return out, false
	}
	m := splice.StartBody(body.Left(), to.Plain(), from)
	if m == nil {
		return out, false
	}
	defer m.Stop()
	for more := true; more && body.Left() > 0; {
		more, out = u.spliceMore(m, body)
	}
	return out, out.client != nil || out.backend != nil
}

// spliceMore splices the next part of the request body to the backend. more is false on error, or if splice is
// unavailable.
func (u *upload) spliceMore(m *splice.Mover, body *http1.Body) (more bool, out uploadOutcome) {
	if !u.arm() {
		return false, uploadOutcome{client: &clientError{errUploadTimeout}}
	}
	n, err := m.Fill(body.Left())
	switch {
	case errors.Is(err, splice.ErrUnavailable):
		return false, out
	case err == io.EOF:
		err = fmt.Errorf("%w: %w", body.EOF(), io.ErrUnexpectedEOF)
		fallthrough
	case err != nil:
		u.disarm()
		return false, uploadOutcome{client: &clientError{err}}
	}
	body.Skip(n)
	u.noteProgress(n, body.Done())
	if _, err := m.DrainAll(u.arm); err != nil {
		u.disarm()
		return false, uploadOutcome{backend: fmt.Errorf("send request body: %w", err)}
	}
	return true, out
}
