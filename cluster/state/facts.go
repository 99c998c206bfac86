package state

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"github.com/pyserve/pyserve/cluster/trust/voucher"
)

// MaxMetadata is the maximum size in bytes of a member's metadata. It matches memberlist's limit, leaving
// room for future fields. Actual metadata should be much smaller, because every announcement contains it.
const MaxMetadata = 512

// Facts are a member's report about itself. Other members use them for display and peer selection, never to
// decide what to serve.
type Facts struct {
	// Epoch and Revision identify the release being served. Both are zero if there is none.
	Epoch    uint64
	Revision uint64
	// DigestPrefix is the first eight bytes of the served release's digest.
	DigestPrefix [8]byte
	// Draining is set while the member finishes open requests and should get no new clients.
	Draining bool
	// Leaving is set during a graceful shutdown, to distinguish it from a failure.
	Leaving bool
	// Capacity is the number of additional client connections the member can accept.
	Capacity Capacity
	// Version is the pyserve version. It requires metadata layout 2, so it is empty while any member supports
	// only layout 1.
	Version string
	// Endpoint is a control node's API host:port. It requires metadata layout 2.
	Endpoint string
}

// Metadata is a member's signed report about itself. The signature also covers the member's name and address,
// which gossip carries separately.
type Metadata struct {
	Facts Facts
	// KeyFingerprint identifies the member's current gossip key; see Member.
	KeyFingerprint uint16
	// Sequence orders a member's reports. It is a 48-bit Unix time in milliseconds.
	Sequence uint64
	// ReadsFields is set if the member supports metadata layout 2.
	ReadsFields bool
	// Fields is set if this metadata uses layout 2, which requires a voucher.
	Fields bool
	// Voucher certifies the key that produced Signature. Older versions send neither a voucher nor a signature.
	Voucher   []byte
	Signature []byte
}

// The layout, big-endian:
//
//	0        layout version, 1 or 2
//	1        flags, bit 0: draining, bit 1: leaving, bits 2-6: capacity, bit 7: the member reads layout 2
//	2-9      epoch
//	10-17    revision
//	18-25    digest prefix
//	26-27    key fingerprint
//	28-33    sequence
//	34-134   voucher
//	135-     layout 2 only: fields as number, length and value; unknown fields are skipped.
//	last 64  signature over the preceding bytes; see SignedMetadata
//
// Metadata is 26 bytes long in older versions, and 34 without a voucher. 0.1.0 rejects layout 2 and anything
// over 200 bytes, so a member sends layout 2 only while all others support it.
const (
	layoutFixed   = 1
	layoutFields  = 2
	flagDraining  = 1 << 0
	flagLeaving   = 1 << 1
	capacityShift = 2
	flagFields    = 1 << 7
	minSize       = 26
	unvouchedSize = 34
	unsignedSize  = unvouchedSize + voucher.Size
	fullSize      = unsignedSize + voucher.SignatureSize
)

// Field numbers. Never reuse a number.
const (
	fieldVersion  = 1
	fieldEndpoint = 2

	maxVersion = 64
	// maxEndpoint is the maximum length in bytes of Facts.Endpoint, chosen to leave room for the other metadata
	// fields.
	maxEndpoint = 200
)

// ErrLayout is returned for metadata with an unknown layout version.
var ErrLayout = errors.New("unknown metadata layout version")

// EncodeUnsigned returns the encoded metadata without its signature. If the metadata has a voucher, the caller
// appends the signature.
func (m Metadata) EncodeUnsigned() []byte {
	b := make([]byte, 0, fullSize)
	var flags byte
	if m.Facts.Draining {
		flags |= flagDraining
	}
	if m.Facts.Leaving {
		flags |= flagLeaving
	}
	if m.ReadsFields {
		flags |= flagFields
	}
	flags |= byte(min(m.Facts.Capacity, maxCapacity)) << capacityShift
	layout := byte(layoutFixed)
	if m.Fields {
		layout = layoutFields
	}
	b = append(b, layout, flags)
	b = binary.BigEndian.AppendUint64(b, m.Facts.Epoch)
	b = binary.BigEndian.AppendUint64(b, m.Facts.Revision)
	b = append(b, m.Facts.DigestPrefix[:]...)
	b = binary.BigEndian.AppendUint16(b, m.KeyFingerprint)
	b = binary.BigEndian.AppendUint16(b, uint16(m.Sequence>>32))
	b = binary.BigEndian.AppendUint32(b, uint32(m.Sequence))
	b = append(b, m.Voucher...)
	if m.Fields {
		b = appendField(b, fieldVersion, m.Facts.Version[:min(len(m.Facts.Version), maxVersion)])
		if len(m.Facts.Endpoint) <= maxEndpoint {
			b = appendField(b, fieldEndpoint, m.Facts.Endpoint)
		}
	}
	return b
}

// appendField appends a field of up to 255 bytes, unless it is empty.
func appendField(b []byte, number byte, value string) []byte {
	if value == "" {
		return b
	}
	return append(append(b, number, byte(len(value))), value...)
}

// decodeFields decodes the variable-length fields of metadata layout 2.
func (f *Facts) decodeFields(b []byte) error {
	for len(b) > 0 {
		if len(b) < 2 || len(b) < 2+int(b[1]) {
			return errors.New("truncated metadata field")
		}
		value := b[2 : 2+int(b[1])]
		switch b[0] {
		case fieldVersion:
			f.Version = printable(value, maxVersion)
		case fieldEndpoint:
			f.Endpoint = printable(value, maxEndpoint)
		}
		b = b[2+len(value):]
	}
	return nil
}

// printable returns text as a string that is safe for terminals and protobuf, or "" if it is too long or is
// not all visible ASCII.
func printable(text []byte, limit int) string {
	if len(text) > limit || bytes.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return ""
	}
	return string(text)
}

// metadataMagic is the domain separator for metadata signatures.
const metadataMagic = "pyserve gossip metadata 1\n"

// SignedMetadata returns the bytes that a member signs. They include the address, so that copied metadata is
// invalid at any other address.
func SignedMetadata(cluster string, o Origin, address netip.AddrPort, unsigned []byte) []byte {
	b := appendContext(metadataMagic, cluster)
	name := WireName(o.Role, o.Name)
	b = append(append(b, byte(len(name))), name...)
	ip := address.Addr().As16()
	b = append(b, ip[:]...)
	b = binary.BigEndian.AppendUint16(b, address.Port())
	return append(b, unsigned...)
}

// appendContext returns the prefix of signed data: magic and the cluster ID, which may be up to 255 bytes.
func appendContext(magic, cluster string) []byte {
	b := append(make([]byte, 0, 512), magic...)
	return append(append(b, byte(len(cluster))), cluster...)
}

// DecodeMetadata decodes untrusted metadata. unsigned is the part covered by the signature. unsigned, the
// voucher and the signature alias b.
func DecodeMetadata(b []byte) (m Metadata, unsigned []byte, err error) {
	if len(b) > MaxMetadata {
		return Metadata{}, nil, fmt.Errorf("metadata too large: %d bytes (limit %d)", len(b), MaxMetadata)
	}
	if len(b) == 0 {
		return Metadata{}, nil, errors.New("empty metadata")
	}
	if b[0] != layoutFixed && b[0] != layoutFields {
		return Metadata{}, nil, fmt.Errorf("%w: %d", ErrLayout, b[0])
	}
	m.Fields = b[0] == layoutFields
	least := minSize
	if m.Fields {
		least = fullSize
	}
	if len(b) < least {
		return Metadata{}, nil, fmt.Errorf("metadata too short: %d bytes, want at least %d", len(b), least)
	}
	m.ReadsFields = m.Fields || b[1]&flagFields != 0
	m.Facts = Facts{
		Draining:     b[1]&flagDraining != 0,
		Leaving:      b[1]&flagLeaving != 0,
		Capacity:     Capacity(b[1]>>capacityShift) & maxCapacity,
		Epoch:        binary.BigEndian.Uint64(b[2:]),
		Revision:     binary.BigEndian.Uint64(b[10:]),
		DigestPrefix: [8]byte(b[18:26]),
	}
	if len(b) >= unvouchedSize {
		m.KeyFingerprint = binary.BigEndian.Uint16(b[26:])
		m.Sequence = uint64(binary.BigEndian.Uint16(b[28:]))<<32 | uint64(binary.BigEndian.Uint32(b[30:]))
	}
	if m.Fields {
		unsigned, m.Signature = b[:len(b)-voucher.SignatureSize], b[len(b)-voucher.SignatureSize:]
		m.Voucher = b[unvouchedSize:unsignedSize]
		if err := m.Facts.decodeFields(unsigned[unsignedSize:]); err != nil {
			return Metadata{}, nil, err
		}
		return m, unsigned, nil
	}
	if len(b) >= fullSize {
		m.Voucher, m.Signature = b[unvouchedSize:unsignedSize], b[unsignedSize:fullSize]
	}
	return m, b[:min(len(b), unsignedSize)], nil
}
