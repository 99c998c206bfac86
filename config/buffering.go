package config

import (
	"github.com/pyserve/pyserve/config/syntax"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// maxBuffering is the upper bound of max_bytes. A node can buffer four bodies of this size at once.
const maxBuffering = 64 << 20

type bufferingDecoder struct{ *syntax.Reader }

var bufferingSection = section[bufferingDecoder, resourcev1.Buffering]{
	Form: "a mapping such as {max_bytes: 1MiB}",
	Keys: []key[bufferingDecoder, resourcev1.Buffering]{
		{Name: "max_bytes", Form: "number of bytes, 0 to 67108864", Default: "0",
			Doc: "the maximum body size to buffer; larger requests get 413; 0 disables buffering",
			Read: func(r bufferingDecoder, v value, b *resourcev1.Buffering) {
				if n, ok := r.Bytes(v, 0, maxBuffering); ok {
					b.MaxBytes = n
				}
			}},
	},
}

// decode reads a buffering section. It returns nil if buffering is disabled.
func (r bufferingDecoder) decode(v value) (*resourcev1.Buffering, bool) {
	b := &resourcev1.Buffering{}
	if !bufferingSection.ReadValid(r, v, b) {
		return nil, false
	}
	if b.MaxBytes == 0 {
		return nil, true
	}
	return b, true
}
