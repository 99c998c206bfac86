package credentials

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
	"slices"
	"strings"
	"unicode"

	"golang.org/x/text/cases"
	"golang.org/x/text/unicode/norm"
)

// CRLBlock is the PEM block type of a certificate revocation list.
const CRLBlock = "X509 CRL"

// ParseCRLs parses a file of certificate revocation lists, each in PEM or DER. It skips nothing that
// may be a list. An error is worded to follow the file's name.
func ParseCRLs(data []byte) (lists []*x509.RevocationList, _ error) {
	for {
		data = bytes.TrimLeft(data, " \t\r\n")
		if len(data) == 0 {
			break
		}
		if list, err := parseCRL(data); err == nil {
			lists = append(lists, list)
			data = data[len(list.Raw):]
			continue
		}

		end := len(data)
		if at := bytes.Index(data, []byte(pemEnd+CRLBlock+pemDashes)); at >= 0 {
			end = at + len(pemEnd+CRLBlock+pemDashes)
		}
		text := data[:end]
		data = data[end:]
		if bytes.ContainsFunc(text, func(c rune) bool { return c < '\t' }) { // DER always has such a byte
			if lists == nil && len(data) == 0 {
				break
			}
			return nil, errors.New("has binary data that is not a complete CRL: copy the file again")
		}

		more, err := parsePEMCRLs(text)
		if err != nil {
			return nil, err
		}
		lists = append(lists, more...)
	}
	if lists == nil {
		return nil, errors.New("contains no CRL: expected DER, or PEM that starts with -----BEGIN X509 CRL-----")
	}
	return lists, nil
}

func parsePEMCRLs(text []byte) (lists []*x509.RevocationList, _ error) {
	for _, block := range ParsePEM(text) {
		if !strings.HasSuffix(block.Kind, "CRL") {
			continue
		}
		if block.Problem != "" {
			return nil, fmt.Errorf("has a CRL that %s", block.Problem)
		}
		list, err := parseCRL(block.DER)
		if err != nil {
			return nil, fmt.Errorf("has an invalid CRL: %w", err)
		}
		lists = append(lists, list)
	}
	if lists == nil && bytes.HasSuffix(text, []byte(pemEnd+CRLBlock+pemDashes)) {
		return nil, errors.New("has a CRL whose first line is missing: copy the file again")
	}
	return lists, nil
}

// parseCRL also accepts version 1, which crypto/x509 rejects and "openssl ca -gencrl" writes unless it is configured
// with a CRL number. Version 1 differs only in omitting the version (RFC 5280 section 5.1).
func parseCRL(der []byte) (*x509.RevocationList, error) {
	var parts []asn1.RawValue
	rest, err := asn1.Unmarshal(der, &parts)
	if err != nil || len(parts) == 0 || bytes.HasPrefix(parts[0].Bytes, []byte{asn1.TagInteger}) {
		return x509.ParseRevocationList(der)
	}
	signed := parts[0].FullBytes
	parts[0].FullBytes, parts[0].Bytes = nil, append([]byte{asn1.TagInteger, 1, 1}, parts[0].Bytes...)
	version2, err := asn1.Marshal(parts)
	if err != nil {
		return nil, err
	}
	list, err := x509.ParseRevocationList(version2)
	if err == nil {
		list.Raw, list.RawTBSRevocationList = der[:len(der)-len(rest)], signed
	}
	return list, err
}

// IsSignedBy reports whether a CA has issued the list.
func IsSignedBy(list *x509.RevocationList, ca *x509.Certificate) bool {
	return NameKey(ca.RawSubject) == NameKey(list.RawIssuer) &&
		ca.CheckSignature(list.SignatureAlgorithm, list.RawTBSRevocationList, list.Signature) == nil
}

// NameKey returns a string that is equal for two DER names if RFC 5280 section 7.1 makes them match.
// It ignores the string types, case, insignificant spaces and the order within a multi-valued RDN.
func NameKey(der []byte) string {
	var name pkix.RDNSequence
	if _, err := asn1.Unmarshal(der, &name); err != nil {
		return string(der)
	}

	var key strings.Builder
	for _, rdn := range name {
		var attributes []string
		for _, a := range rdn {
			value := norm.NFKC.String(cases.Fold().String(norm.NFKC.String(fmt.Sprint(a.Value))))
			value = strings.Join(strings.Fields(strings.Map(dropInvisible, value)), " ")
			attributes = append(attributes, a.Type.String()+"="+value)
		}
		slices.Sort(attributes)
		fmt.Fprintf(&key, "%q", attributes)
	}
	return key.String()
}

// dropInvisible drops the format characters that RFC 4518 section 2.2 maps to nothing.
func dropInvisible(c rune) rune {
	if unicode.Is(unicode.Cf, c) {
		return -1
	}
	return c
}

// Revocations holds the [NameKey] of each issuer that has revoked a serial number, by the number's
// big-endian bytes.
type Revocations map[string][]string

// oidCertificateIssuer names the issuer of this and all later entries of an indirect CRL (RFC 5280
// section 5.3.3).
var oidCertificateIssuer = asn1.ObjectIdentifier{2, 5, 29, 29}

// ParseRevocations returns the entries of all CRLs in a file, which may be empty.
func ParseRevocations(data []byte) (Revocations, error) {
	if len(data) == 0 {
		return nil, nil
	}
	lists, err := ParseCRLs(data)
	if err != nil {
		return nil, err
	}

	revoked := Revocations{}
	for _, list := range lists {
		issuer := NameKey(list.RawIssuer)
		for _, entry := range list.RevokedCertificateEntries {
			for _, e := range entry.Extensions {
				if e.Id.Equal(oidCertificateIssuer) {
					issuer = cmp.Or(directoryName(e.Value), issuer)
				}
			}
			serial := string(entry.SerialNumber.Bytes())
			revoked[serial] = append(revoked[serial], issuer)
		}
	}
	return revoked, nil
}

// directoryName returns the key of the first directoryName in GeneralNames, or "".
func directoryName(der []byte) string {
	const tag = 4
	var names []asn1.RawValue
	if _, err := asn1.Unmarshal(der, &names); err != nil {
		return ""
	}
	for _, name := range names {
		if name.Class == asn1.ClassContextSpecific && name.Tag == tag {
			return NameKey(name.Bytes)
		}
	}
	return ""
}

// Has reports whether a certificate is revoked.
func (r Revocations) Has(c *x509.Certificate) bool {
	size := (c.SerialNumber.BitLen() + 7) / 8
	serial := slices.Grow(make([]byte, 0, 32), size)[:size]
	issuers := r[string(c.SerialNumber.FillBytes(serial))]
	return issuers != nil && slices.Contains(issuers, NameKey(c.RawIssuer))
}
