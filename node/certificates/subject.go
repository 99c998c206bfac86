package certificates

import (
	"cmp"
	"crypto/x509"
	"encoding/asn1"
	"fmt"
	"slices"
	"strings"
)

// shortNames maps an OID prefix to OpenSSL's short names for the attribute types under it. Each name is written
// as LAST_ARC=NAME, where LAST_ARC is the OID's final component.
var shortNames = map[string]string{
	"2.5.4": `3=CN 4=SN 5=serialNumber 6=C 7=L 8=ST 9=street 10=O 11=OU 12=title 13=description
		14=searchGuide 15=businessCategory 16=postalAddress 17=postalCode 18=postOfficeBox
		19=physicalDeliveryOfficeName 20=telephoneNumber 21=telexNumber
		22=teletexTerminalIdentifier 23=facsimileTelephoneNumber 24=x121Address
		25=internationaliSDNNumber 26=registeredAddress 27=destinationIndicator
		28=preferredDeliveryMethod 29=presentationAddress 30=supportedApplicationContext 31=member
		32=owner 33=roleOccupant 34=seeAlso 35=userPassword 36=userCertificate 37=cACertificate
		38=authorityRevocationList 39=certificateRevocationList 40=crossCertificatePair 41=name
		42=GN 43=initials 44=generationQualifier 45=x500UniqueIdentifier 46=dnQualifier
		47=enhancedSearchGuide 48=protocolInformation 49=distinguishedName 50=uniqueMember
		51=houseIdentifier 52=supportedAlgorithms 53=deltaRevocationList 54=dmdName 65=pseudonym
		72=role 97=organizationIdentifier 98=c3 99=n3 100=dnsName`,
	"1.2.840.113549.1.9": `1=emailAddress 2=unstructuredName 3=contentType 4=messageDigest 5=signingTime
		6=countersignature 7=challengePassword 8=unstructuredAddress
		9=extendedCertificateAttributes`,
	"0.9.2342.19200300.100.1": `1=UID 2=textEncodedORAddress 3=mail 4=info 5=favouriteDrink 6=roomNumber 7=photo
		8=userClass 9=host 10=manager 11=documentIdentifier 12=documentTitle 13=documentVersion
		14=documentAuthor 15=documentLocation 20=homeTelephoneNumber 21=secretary 22=otherMailbox
		23=lastModifiedTime 24=lastModifiedBy 25=DC 26=aRecord 27=pilotAttributeType27 28=mXRecord
		29=nSRecord 30=sOARecord 31=cNAMERecord 37=associatedDomain 38=associatedName
		39=homePostalAddress 40=personalTitle 41=mobileTelephoneNumber 42=pagerTelephoneNumber
		43=friendlyCountryName 44=uid 45=organizationalStatus 46=janetMailbox
		47=mailPreferenceOption 48=buildingName 49=dSAQuality 50=singleLevelQuality
		51=subtreeMinimumQuality 52=subtreeMaximumQuality 53=personalSignature 54=dITRedirect
		55=audio 56=documentPublisher`,
	"1.3.6.1.5.5.7.9": `1=id-pda-dateOfBirth 2=id-pda-placeOfBirth 3=id-pda-gender 4=id-pda-countryOfCitizenship
		5=id-pda-countryOfResidence`,
	"1.3.6.1.4.1.311.60.2.1": `1=jurisdictionL 2=jurisdictionST 3=jurisdictionC`,
	"1.2.643.3.131.1":        `1=INN`,
	"1.2.643.100":            `1=OGRN 3=SNILS 5=OGRNIP`,
}

// shortName returns the name of an attribute type, or "" if it is unknown.
func shortName(id asn1.ObjectIdentifier) string {
	prefix := fmt.Sprintf("%d=", id[len(id)-1])
	for entry := range strings.FieldsSeq(shortNames[id[:len(id)-1].String()]) {
		if name, ok := strings.CutPrefix(entry, prefix); ok {
			return name
		}
	}
	return ""
}

type rawAttribute struct {
	Type  asn1.ObjectIdentifier
	Value asn1.RawValue
}

// rdnSET is a relative distinguished name. The SET suffix of the type name makes encoding/asn1 parse it as an
// ASN.1 SET.
type rdnSET []rawAttribute

// Subject formats a certificate's subject like `openssl x509 -nameopt RFC2253` and nginx's $ssl_client_s_dn, for
// example "CN=alice,O=Example". The result is printable ASCII, so it is safe in a header.
func Subject(c *x509.Certificate) string { return formatName(c.RawSubject) }

// Issuer is like [Subject], for the certificate's issuer.
func Issuer(c *x509.Certificate) string { return formatName(c.RawIssuer) }

func formatName(der []byte) string {
	var names []rdnSET
	if _, err := asn1.Unmarshal(der, &names); err != nil {
		return "" // unreachable: x509 has already parsed the name
	}
	var out strings.Builder
	for _, set := range slices.Backward(names) {
		separator := byte(',')
		for _, attribute := range slices.Backward(set) {
			if out.Len() > 0 {
				out.WriteByte(separator)
			}
			separator = '+'
			writeAttribute(&out, attribute)
		}
	}
	return out.String()
}

func writeAttribute(out *strings.Builder, a rawAttribute) {
	name := shortName(a.Type)
	text, isText := decodeString(a.Value)
	if name == "" || !isText {
		fmt.Fprintf(out, "%s=#%X", cmp.Or(name, a.Type.String()), a.Value.FullBytes)
		return
	}
	out.WriteString(name + "=")
	for i := range len(text) {
		first, last := i == 0, i == len(text)-1
		switch c := text[i]; {
		case c < ' ' || c > '~':
			fmt.Fprintf(out, `\%02X`, c)
		case strings.IndexByte(`"+,;<>\`, c) >= 0, c == '#' && first && !last, c == ' ' && (first || last):
			out.WriteByte('\\')
			out.WriteByte(c)
		default:
			out.WriteByte(c)
		}
	}
}

// decodeString converts an ASN.1 string to UTF-8. Like OpenSSL, it reads T61String as Latin-1.
func decodeString(v asn1.RawValue) (text string, ok bool) {
	var runes []rune
	switch v.Tag {
	case asn1.TagUTF8String, asn1.TagPrintableString, asn1.TagIA5String, asn1.TagNumericString:
		return string(v.Bytes), true
	case asn1.TagT61String:
		for _, c := range v.Bytes {
			runes = append(runes, rune(c))
		}
	case asn1.TagBMPString:
		for b := v.Bytes; len(b) >= 2; b = b[2:] {
			runes = append(runes, rune(b[0])<<8|rune(b[1]))
		}
	default:
		return "", false
	}
	return string(runes), true
}
