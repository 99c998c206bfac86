package certificates

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"
)

// attributes are the short names of RFC 4514 section 3, and two more that OpenSSL has.
var attributes = map[string]string{
	"2.5.4.3": "CN", "2.5.4.6": "C", "2.5.4.7": "L", "2.5.4.8": "ST", "2.5.4.9": "STREET", "2.5.4.10": "O", "2.5.4.11": "OU",
	"0.9.2342.19200300.100.1.25": "DC", "0.9.2342.19200300.100.1.1": "UID",
	"1.2.840.113549.1.9.1": "emailAddress", "2.5.4.5": "serialNumber",
}

// Subject returns the subject of a certificate as text (RFC 4514), such as "CN=alice,O=Example". It has only printable ASCII characters, so
// that it is safe in a header field: others are escaped. The result is the same as $ssl_client_s_dn of nginx.
func Subject(c *x509.Certificate) string {
	var names pkix.RDNSequence
	if _, err := asn1.Unmarshal(c.RawSubject, &names); err != nil {
		return "" // x509 has parsed it already
	}
	var out strings.Builder
	for _, set := range slices.Backward(names) {
		for i, attribute := range set {
			switch {
			case i > 0:
				out.WriteByte('+')
			case out.Len() > 0:
				out.WriteByte(',')
			}
			writeAttribute(&out, attribute)
		}
	}
	return out.String()
}

func writeAttribute(out *strings.Builder, a pkix.AttributeTypeAndValue) {
	text, isText := a.Value.(string)
	name := attributes[a.Type.String()]
	if name == "" || !isText {
		der, _ := asn1.Marshal(a.Value) // a value that was just decoded
		fmt.Fprintf(out, "%s=#%s", a.Type, hex.EncodeToString(der))
		return
	}
	out.WriteString(name + "=")
	for i := range len(text) {
		switch c := text[i]; {
		case c < ' ' || c > '~':
			fmt.Fprintf(out, `\%02X`, c)
		case strings.IndexByte(`"+,;<>\`, c) >= 0, c == '#' && i == 0, c == ' ' && (i == 0 || i == len(text)-1):
			out.WriteByte('\\')
			out.WriteByte(c)
		default:
			out.WriteByte(c)
		}
	}
}
