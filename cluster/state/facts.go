package state

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"github.com/pyserve/pyserve/cluster/trust/voucher"
)

// MaxMetadata limits the size of a member's metadata, in bytes. It is memberlist's own limit, so that later versions can add
// fields. Every packet that announces a member contains the metadata, so what a member sends should be much smaller.
const MaxMetadata = 512

// Facts are what a member reports about itself. Other members use them for display and to select peers for their requests,
// never to decide what to serve.
type Facts struct {
	// Epoch and Revision identify the release that the member serves; both 0: none.
	Epoch    uint64
	Revision uint64
	// DigestPrefix is the first eight bytes of that release's digest.
	DigestPrefix [8]byte
	// Draining members finish open requests and should get no new clients.
	Draining bool
	// Leaving members stop on purpose. It distinguishes a member that left from one that died.
	Leaving bool
	// Capacity is how many more client connections the member can take.
	Capacity Capacity
	// Version is the program's version. It is a field of layout 2: "" while the cluster has a member that reads only layout 1.
	Version string
	// Endpoint is a control's host:port for nodes, operators and other controls. It is a field of layout 2 as well.
	Endpoint string
}

// Metadata is a member's signed report about itself. The signature also covers the member's name and address, which gossip
// carries separately.
type Metadata struct {
	Facts Facts
	// KeyFingerprint identifies the member's current gossip key, see Member.
	KeyFingerprint uint16
	// Sequence orders reports: the highest is the latest. It is in milliseconds since 1970 and has 48 bits.
	Sequence uint64
	// ReadsFields: the member reads layout 2.
	ReadsFields bool
	// Fields: this metadata has layout 2. It needs a voucher.
	Fields bool
	// Voucher is control's certificate for the key that made Signature. Members of older versions have neither.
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
//	135-     only in layout 2: fields, each with its number, its length and its value. Unknown ones are skipped.
//	the end  signature of 64 bytes over everything before it, see SignedMetadata
//
// Metadata of older members ends after 26 bytes, and without a voucher it ends after 34. Members of 0.1.0 reject
// layout 2, and more than 200 bytes. So a member sends layout 2 only while all others read it.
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

// The numbers of fields. A number is never reused.
const (
	fieldVersion  = 1
	fieldEndpoint = 2

	maxVersion = 64
	// maxEndpoint leaves room for the other fields.
	maxEndpoint = 200
)

// ErrLayout is returned for metadata with an unknown layout version.
var ErrLayout = errors.New("metadata with an unknown layout version")

// EncodeUnsigned returns the metadata without its signature. With a voucher, the caller appends the signature.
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

// appendField appends a field of up to 255 bytes. An empty one is left out.
func appendField(b []byte, number byte, value string) []byte {
	if value == "" {
		return b
	}
	return append(append(b, number, byte(len(value))), value...)
}

// decodeFields reads the fields of layout 2.
func (f *Facts) decodeFields(b []byte) error {
	for len(b) > 0 {
		if len(b) < 2 || len(b) < 2+int(b[1]) {
			return errors.New("a field of the metadata is cut short")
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

// printable returns a text for terminals and protobuf, or "" if it is too long or has other characters than visible ASCII.
func printable(text []byte, limit int) string {
	if len(text) > limit || bytes.ContainsFunc(text, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return ""
	}
	return string(text)
}

// metadataMagic separates signatures on metadata from signatures on anything else.
const metadataMagic = "pyserve gossip metadata 1\n"

// SignedMetadata returns the bytes that a member signs. They include the address, so that copied metadata is invalid at any
// other address.
func SignedMetadata(cluster string, o Origin, address netip.AddrPort, unsigned []byte) []byte {
	b := appendContext(metadataMagic, cluster)
	name := WireName(o.Role, o.Name)
	b = append(append(b, byte(len(name))), name...)
	ip := address.Addr().As16()
	b = append(b, ip[:]...)
	b = binary.BigEndian.AppendUint16(b, address.Port())
	return append(b, unsigned...)
}

// appendContext returns the start of signed bytes: their purpose and the cluster's id of up to 255 bytes.
func appendContext(magic, cluster string) []byte {
	b := append(make([]byte, 0, 512), magic...)
	return append(append(b, byte(len(cluster))), cluster...)
}

// DecodeMetadata decodes metadata from the network. unsigned is the signed part. unsigned, the voucher and the signature
// share memory with b.
func DecodeMetadata(b []byte) (m Metadata, unsigned []byte, err error) {
	if len(b) > MaxMetadata {
		return Metadata{}, nil, fmt.Errorf("metadata has %d bytes, more than %d", len(b), MaxMetadata)
	}
	if len(b) == 0 {
		return Metadata{}, nil, errors.New("metadata is empty")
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
		return Metadata{}, nil, fmt.Errorf("metadata has %d bytes, fewer than %d", len(b), least)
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
