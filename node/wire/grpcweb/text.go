package grpcweb

import (
	"bytes"
	"encoding/base64"
	"errors"

	"github.com/pyserve/pyserve/node/wire/http1"
)

var errBase64 = errors.New("request body is not valid base64")

// appendText appends data in base64.
func appendText(out, data []byte) []byte { return base64.StdEncoding.AppendEncode(out, data) }

// textBody decodes a base64 request body and emits it as chunks.
type textBody struct {
	body http1.Body
	rest []byte // incomplete framing
	// group holds an incomplete four-character base64 group.
	group []byte
	data  []byte // decoded bytes
}

func newTextBody(h *http1.Head) *textBody {
	t := &textBody{}
	t.body.Reset(h)
	return t
}

func (t *textBody) translate(out, in []byte) ([]byte, error) {
	if len(t.rest) > 0 {
		t.rest = append(t.rest, in...)
		in = t.rest
	}
	for !t.body.Done() {
		text, n, err := t.body.Next(in)
		if err != nil {
			return out, err
		}
		if n == 0 {
			break
		}
		in = in[n:]
		if t.data, err = t.decode(t.data[:0], text); err != nil {
			return out, err
		}
		if t.body.Done() {
			if t.data, err = base64.RawStdEncoding.AppendDecode(t.data, t.group); err != nil { // some clients omit the padding
				return out, errBase64
			}
		}
		out = appendChunk(out, t.data)
		if t.body.Done() {
			return append(out, "0\r\n\r\n"...), nil
		}
	}
	t.rest = append(t.rest[:0], in...)
	return out, nil
}

// decode decodes all complete 4-byte base64 groups in text and appends the result to out. Any group may be
// padded, since clients encode each message separately.
func (t *textBody) decode(out, text []byte) ([]byte, error) {
	if len(t.group) > 0 {
		n := min(4-len(t.group), len(text))
		t.group, text = append(t.group, text[:n]...), text[n:]
		if len(t.group) < 4 {
			return out, nil
		}
		var err error
		if out, err = decodeGroups(out, t.group); err != nil {
			return out, err
		}
	}
	whole := len(text) &^ 3
	t.group = append(t.group[:0], text[whole:]...)
	return decodeGroups(out, text[:whole])
}

// decodeGroups decodes whole groups of four characters.
func decodeGroups(out, text []byte) ([]byte, error) {
	for len(text) > 0 {
		end := len(text)
		if i := bytes.IndexByte(text, '='); i >= 0 {
			end = i&^3 + 4
		}
		var err error
		if out, err = base64.StdEncoding.AppendDecode(out, text[:end]); err != nil {
			return out, errBase64
		}
		text = text[end:]
	}
	return out, nil
}

// appendChunk appends data as a chunk. It skips empty data, which would terminate the body.
func appendChunk(out, data []byte) []byte {
	if len(data) == 0 {
		return out
	}
	return http1.AppendChunkEnd(append(http1.AppendChunkHeader(out, int64(len(data))), data...))
}
