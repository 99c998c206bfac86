package credentials

import (
	"bytes"
	"crypto/ed25519"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"math/big"
	"os"
	"slices"
	"testing"
	"time"
)

// The files come from "openssl ca -gencrl" without a CRL number. The list revokes serial number 1.
func version1(t testing.TB) (crl, ca []byte) {
	crl, errCRL := os.ReadFile("testdata/version1.crl")
	ca, errCA := os.ReadFile("testdata/version1-ca.pem")
	if errCRL != nil || errCA != nil {
		t.Fatal(errCRL, errCA)
	}
	return crl, ca
}

func TestVersion1CRL(t *testing.T) {
	crl, ca := version1(t)
	der := ParsePEM(crl)[0].DER
	issuer, err := x509.ParseCertificate(ParsePEM(ca)[0].DER)
	if err != nil {
		t.Fatal(err)
	}
	windows := append([]byte("\uFEFF"), bytes.ReplaceAll(crl, []byte("\n"), []byte("\r\n"))...)
	for _, data := range [][]byte{crl, der, windows, append(ca, crl...)} {
		lists, err := ParseCRLs(data)
		if err != nil || len(lists) != 1 {
			t.Fatalf("%d lists, %v; want 1", len(lists), err)
		}
		if l := lists[0]; !bytes.Equal(l.Raw, der) || !IsSignedBy(l, issuer) || len(l.RevokedCertificateEntries) != 1 {
			t.Errorf("the list is %+v", l)
		}
	}
}

// The lists that are stored must parse again.
func FuzzParseCRLs(f *testing.F) {
	crl, _ := version1(f)
	f.Add(crl)
	f.Add(ParsePEM(crl)[0].DER)
	f.Fuzz(func(t *testing.T, data []byte) {
		lists, _ := ParseCRLs(data)
		for _, l := range lists {
			if again, err := ParseCRLs(l.Raw); err != nil || !bytes.Equal(again[0].Raw, l.Raw) {
				t.Errorf("the list does not parse again: %v", err)
			}
		}
	})
}

func TestEveryCRLCounts(t *testing.T) {
	text, ca := version1(t)
	der := ParsePEM(text)[0].DER
	for name, c := range map[string]struct {
		parts [][]byte
		want  int // 0 for an error
	}{
		"DER twice":            {[][]byte{der, der}, 2},
		"DER with line breaks": {[][]byte{der, []byte("\r\n"), der, []byte("\n")}, 2},
		"DER, PEM, DER":        {[][]byte{der, text, der}, 3},
		"no final newline":     {[][]byte{bytes.TrimSpace(text), text}, 2},
		"comments and a CA":    {[][]byte{[]byte("0 root\n"), text, ca, text, []byte("end\n")}, 2},
		"truncated DER":        {[][]byte{der, der[:len(der)-1]}, 0},
		"truncated DER first":  {[][]byte{der[:40], text}, 0},
		"truncated PEM":        {[][]byte{der, text[:100]}, 0},
		"no first line":        {[][]byte{text, text[30:]}, 0},
		"DER after a comment":  {[][]byte{text, []byte("# next\n"), der}, 0},
	} {
		if lists, err := ParseCRLs(slices.Concat(c.parts...)); len(lists) != c.want {
			t.Errorf("%s: got %d lists and %v, want %d", name, len(lists), err, c.want)
		}
	}
}

// nameOf returns a DER name with a common name of the given ASN.1 type.
func nameOf(t *testing.T, tag int, text string) []byte {
	t.Helper()
	value := asn1.RawValue{Tag: tag, Bytes: []byte(text)}
	der, err := asn1.Marshal(pkix.RDNSequence{{{Type: asn1.ObjectIdentifier{2, 5, 4, 3}, Value: value}}})
	if err != nil {
		t.Fatal(err)
	}
	return der
}

func TestRevocationsMatchIssuerNames(t *testing.T) {
	_, key, _ := ed25519.GenerateKey(nil)
	other := nameOf(t, asn1.TagUTF8String, "Other CA")
	indirect, _ := asn1.Marshal([]asn1.RawValue{{Class: asn1.ClassContextSpecific, Tag: 4, IsCompound: true, Bytes: other}})
	entry := func(serial int64, extensions ...pkix.Extension) x509.RevocationListEntry {
		return x509.RevocationListEntry{SerialNumber: big.NewInt(serial), RevocationTime: time.Now(), ExtraExtensions: extensions}
	}
	list := &x509.RevocationList{Number: big.NewInt(1), RevokedCertificateEntries: []x509.RevocationListEntry{
		entry(1), entry(2, pkix.Extension{Id: oidCertificateIssuer, Value: indirect}), entry(3),
	}}
	ca := &x509.Certificate{RawSubject: nameOf(t, asn1.TagUTF8String, "A CA"), KeyUsage: x509.KeyUsageCRLSign, SubjectKeyId: []byte{1}}
	der, err := x509.CreateRevocationList(nil, list, ca, key)
	if err != nil {
		t.Fatal(err)
	}
	revoked, err := ParseRevocations(der)
	if err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		issuer []byte
		serial int64
		want   bool
	}{
		{ca.RawSubject, 1, true},
		{nameOf(t, asn1.TagPrintableString, "A CA"), 1, true},
		{nameOf(t, asn1.TagUTF8String, " a  ca "), 1, true},
		{nameOf(t, asn1.TagUTF8String, "Ａ\u00a0C\u00adA"), 1, true},
		{nameOf(t, asn1.TagBMPString, "\x00A\x00 \x00C\x00A"), 1, true},
		{nameOf(t, asn1.TagUTF8String, "ACA"), 1, false},
		{ca.RawSubject, 3, false},
		{other, 1, false},
		{other, 3, true},
	} {
		if got := revoked.Has(&x509.Certificate{RawIssuer: c.issuer, SerialNumber: big.NewInt(c.serial)}); got != c.want {
			t.Errorf("%q, serial %d: got %t, want %t", c.issuer, c.serial, got, c.want)
		}
	}
}
