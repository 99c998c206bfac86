package credentials

import (
	"bytes"
	"crypto/x509"
	"encoding/asn1"
	"encoding/base64"
	"encoding/pem"
	"strings"
)

// PEMBlock is a PEM block, which may be invalid.
type PEMBlock struct {
	Kind string // for example "CERTIFICATE"
	DER  []byte
	// Encrypted reports whether the block needs a passphrase.
	Encrypted bool
	// Problem describes the block's defect, such as "is corrupt", and is worded to follow the block's name.
	// If it is set, DER is empty.
	Problem string
}

// IsCertificate reports whether the block is a certificate.
func (b PEMBlock) IsCertificate() bool {
	return b.Kind == "CERTIFICATE" || b.Kind == "X509 CERTIFICATE" || b.Kind == "TRUSTED CERTIFICATE"
}

// IsKey reports whether the block is a private key.
func (b PEMBlock) IsKey() bool {
	return b.Kind == "PRIVATE KEY" || strings.HasSuffix(b.Kind, " PRIVATE KEY")
}

// PEM returns the block in the form that crypto/tls reads.
func (b PEMBlock) PEM() *pem.Block { return &pem.Block{Type: b.Kind, Bytes: b.DER} }

const pemBegin, pemEnd, pemDashes = "-----BEGIN ", "-----END ", "-----"

// ParsePEM parses a PEM file, or a single DER certificate or key. encoding/pem silently skips blocks that follow
// a byte order mark, lack a final newline or are truncated. ParsePEM accepts a byte order mark and a missing
// final newline, and reports truncated blocks.
func ParsePEM(data []byte) []PEMBlock {
	text, found := cleanPEM(data), false
	var blocks []PEMBlock
	for {
		if _, text, found = strings.Cut(text, pemBegin); !found {
			break
		}
		kind, body, _ := strings.Cut(text, pemDashes)
		if strings.ContainsAny(kind, "\r\n") || body == "" { // the first line itself is truncated
			kind, body, _ = strings.Cut(text, "\n")
		}
		block := PEMBlock{Kind: strings.TrimSpace(kind)}
		if strings.HasPrefix("CERTIFICATE", block.Kind) {
			block.Kind = "CERTIFICATE"
		}
		last := pemEnd + block.Kind + pemDashes
		end := strings.Index(body, pemDashes)
		switch {
		case end < 0:
			block.Problem, text = "is truncated: its last line, "+last+", is missing", ""
		case !strings.HasPrefix(body[end:], last):
			block.Problem, text = "is truncated: its last line, "+last+", is missing", body[end:]
		default:
			block.decode(body[:end])
			text = body[end+len(last):]
		}
		blocks = append(blocks, block)
	}
	if blocks == nil {
		return parseDER(data)
	}
	return blocks
}

// cleanPEM removes characters that editors add and that no valid block contains.
func cleanPEM(data []byte) string {
	return strings.NewReplacer("\uFEFF", "", "\u200B", "", "\u00A0", " ", `\r`, "", `\n`, "\n").Replace(string(data))
}

func (b *PEMBlock) decode(body string) {
	var encoded strings.Builder
	for line := range strings.Lines(body) {
		if name, value, isHeader := strings.Cut(line, ":"); isHeader { // RFC 1421 headers of legacy encrypted keys
			b.Encrypted = b.Encrypted || strings.TrimSpace(name) == "Proc-Type" && strings.Contains(value, "ENCRYPTED")
			continue
		}
		for word := range strings.FieldsSeq(line) {
			encoded.WriteString(word)
		}
	}
	b.Encrypted = b.Encrypted || b.Kind == "ENCRYPTED PRIVATE KEY"
	der, err := base64.RawStdEncoding.DecodeString(strings.TrimRight(encoded.String(), "="))
	switch {
	case err != nil:
		b.Problem = "is corrupt: copy the file again"
	case !b.Encrypted && isTruncated(der):
		b.Problem = "is truncated: copy the file again"
	case b.Kind == "TRUSTED CERTIFICATE":
		b.Problem = "is in an OpenSSL-specific format: convert it (openssl x509 -in … -out …)"
	default:
		b.DER = der
	}
}

// isTruncated reports whether an ASN.1 sequence is shorter than its declared length.
func isTruncated(der []byte) bool {
	var all asn1.RawValue
	_, err := asn1.Unmarshal(der, &all)
	return len(der) == 0 || der[0] == 0x30 && err != nil
}

// parseDER parses a single DER certificate or key, as exported by Windows.
func parseDER(data []byte) []PEMBlock {
	if _, err := x509.ParseCertificate(data); err == nil {
		return []PEMBlock{{Kind: "CERTIFICATE", DER: data}}
	}
	_, ofPKCS8 := x509.ParsePKCS8PrivateKey(data)
	_, ofPKCS1 := x509.ParsePKCS1PrivateKey(data)
	_, ofSEC1 := x509.ParseECPrivateKey(data)
	if ofPKCS8 == nil || ofPKCS1 == nil || ofSEC1 == nil {
		return []PEMBlock{{Kind: "PRIVATE KEY", DER: data}}
	}
	return nil
}

// DescribeMissing explains why a file lacks the wanted PEM block, "certificate" or "private key", whose opening
// line is begin. The result is phrased to be appended to the file name in a message. It never quotes the file,
// which may contain a key.
func DescribeMissing(data []byte, blocks []PEMBlock, wanted, begin string) string {
	for _, b := range blocks {
		switch {
		case b.IsKey():
			return "contains a private key, not a certificate: use the certificate file"
		case b.IsCertificate():
			return "contains a certificate, not a private key: use the key file"
		case strings.HasSuffix(b.Kind, "PUBLIC KEY"):
			return "contains a public key, not a " + wanted + ": use a different file"
		case strings.HasSuffix(b.Kind, "CERTIFICATE REQUEST"):
			return "contains a certificate request, not a " + wanted + ": use the certificate file issued by the CA"
		}
	}
	switch {
	case len(bytes.TrimSpace(data)) == 0:
		return "is empty: it must contain a " + wanted + " in PEM format"
	case strings.Contains(string(data), strings.Trim(begin, "-")):
		return "is missing the line " + begin + ": use five hyphens on each side"
	case len(data) > 1 && data[0] == 0x30 && data[1] >= 0x80:
		return "is in a binary format such as PKCS #12: convert it to PEM (openssl pkcs12 -in … -nodes -out …)"
	}
	return "contains no " + wanted + " in PEM format, which begins with " + begin
}
