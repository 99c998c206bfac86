package config

import (
	"bytes"
	"encoding/binary"
	"encoding/pem"
	"slices"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/pyserve/pyserve/config/model"
)

// inUTF16 encodes text with a byte order mark, like PowerShell's ">".
func inUTF16(text string, order binary.AppendByteOrder) []byte {
	out := order.AppendUint16(nil, 0xFEFF)
	for _, c := range utf16.Encode([]rune(text)) {
		out = order.AppendUint16(out, c)
	}
	return out
}

func TestPEMFormats(t *testing.T) {
	files := sslFiles(t)
	leaf, other, key := string(files["./ssl/cert.pem"]), string(files["./ca.pem"]), string(files["./ssl/key.pem"])
	block, _ := pem.Decode(files["./ssl/cert.pem"])
	keyBlock, _ := pem.Decode(files["./ssl/key.pem"])
	both := leaf + other
	for name, test := range map[string]struct {
		cert string
		key  string // empty for the original key
		want string
	}{
		"byte order mark":               {cert: "\uFEFF" + both, key: "\uFEFF" + key, want: both},
		"byte order mark in the middle": {cert: leaf + "\uFEFF" + other, want: both},
		"no line break between":         {cert: strings.TrimSpace(leaf) + other, want: both},
		"no line break at the end":      {cert: strings.TrimSpace(both), key: strings.TrimSpace(key), want: both},
		"line ends of Windows": {cert: strings.ReplaceAll(both, "\n", "\r\n"),
			key: strings.ReplaceAll(key, "\n", "\r\n"), want: both},
		"line ends of old Macs":        {cert: strings.ReplaceAll(both, "\n", "\r"), key: strings.ReplaceAll(key, "\n", "\r"), want: both},
		"text before each":             {cert: "Bag Attributes\n  friendlyName: a\n" + leaf + "subject=CN = b\n" + other, want: both},
		"text before on the same line": {cert: "cert: " + both, key: "key: " + key, want: both},
		"indented": {cert: "  " + strings.ReplaceAll(both, "\n", "\n  "),
			key: "\t" + strings.ReplaceAll(key, "\n", "\n\t"), want: both},
		"blank lines": {cert: strings.ReplaceAll(both, "\n", "\n\n"), want: both},
		"on one line": {cert: strings.ReplaceAll(both, "\n", " "), key: strings.ReplaceAll(key, "\n", " "), want: both},
		"line breaks written as escapes": {cert: strings.ReplaceAll(both, "\n", `\n`),
			key: strings.ReplaceAll(key, "\n", `\r\n`), want: both},
		"UTF-16":           {cert: string(inUTF16(both, binary.LittleEndian)), key: string(inUTF16(key, binary.BigEndian)), want: both},
		"X509 CERTIFICATE": {cert: strings.ReplaceAll(both, " CERT", " X509 CERT"), want: both},
		"not in PEM":       {cert: string(block.Bytes), key: string(keyBlock.Bytes), want: leaf},
	} {
		t.Run(name, func(t *testing.T) {
			saved := map[string][]byte{"./ssl/cert.pem": []byte(test.cert), "./ssl/key.pem": files["./ssl/key.pem"]}
			if test.key != "" {
				saved["./ssl/key.pem"] = []byte(test.key)
			}
			got := mustParse(t, sslDocument, saved).Certificates[model.CertificateName]
			if string(got.ChainPem) != test.want || !bytes.Equal(got.KeyPem, files["./ssl/key.pem"]) {
				t.Errorf("the chain is\n%s", got.ChainPem)
			}
		})
	}
}

func TestPEMProblems(t *testing.T) {
	files := sslFiles(t)
	leaf, other, key := string(files["./ssl/cert.pem"]), string(files["./ca.pem"]), string(files["./ssl/key.pem"])
	lines := func(text string, n int) string { return strings.Join(strings.SplitAfter(text, "\n")[:n], "") }
	without := func(text string, i int) string {
		return strings.Join(slices.Delete(strings.SplitAfter(text, "\n"), i, i+1), "")
	}
	named := func(kind string) string { return strings.ReplaceAll(key, "PRIVATE KEY", kind) }
	const certAt, keyAt = `4: ssl.cert_file: `, `5: ssl.key_file: `
	const noEnd = "is truncated: its last line, -----END CERTIFICATE-----, is missing"
	for name, test := range map[string]struct{ cert, key, want string }{
		"second certificate without its end": {cert: leaf + lines(other, 4), want: certAt + `certificate 2 in "./ssl/cert.pem" ` + noEnd},
		"first certificate without its end":  {cert: lines(leaf, 4) + other, want: certAt + `certificate 1 in "./ssl/cert.pem" ` + noEnd},
		"cut in the last line": {cert: leaf + strings.TrimSuffix(other, "ATE-----\n"),
			want: certAt + `certificate 2 in "./ssl/cert.pem" ` + noEnd},
		"cut in the first line": {cert: leaf + "-----BEGIN CERTIF", want: certAt + `certificate 2 in "./ssl/cert.pem" ` + noEnd},
		"a line is missing": {cert: leaf + without(other, 3),
			want: certAt + `certificate 2 in "./ssl/cert.pem" is truncated: copy the file again`},
		"an odd character": {cert: strings.Replace(leaf, "M", "…", 1),
			want: certAt + `certificate 1 in "./ssl/cert.pem" is corrupt: copy the file again`},
		"key without its end": {key: lines(key, 3),
			want: keyAt + `the key in "./ssl/key.pem" is truncated: its last line, -----END PRIVATE KEY-----, is missing`},
		"key without a line": {key: without(key, 2), want: keyAt + `the key in "./ssl/key.pem" is truncated: copy the file again`},
		"key of OpenSSH": {key: named("OPENSSH PRIVATE KEY"),
			want: keyAt + `the key in "./ssl/key.pem" is in OpenSSH format: convert it to PEM (ssh-keygen -p -m PEM -f …)`},
		"key locked in the old way": {key: strings.Replace(key, "KEY-----\n", "KEY-----\nProc-Type: 4,ENCRYPTED\n"+
			"DEK-Info: AES-256-CBC,00\n\n", 1),
			want: keyAt + `the key in "./ssl/key.pem" is encrypted with a passphrase: decrypt it (openssl pkey -in … -out …)`},
		"public key": {key: named("PUBLIC KEY"),
			want: keyAt + `"./ssl/key.pem" contains a public key, not a private key: use a different file`},
		"certificate request": {cert: strings.ReplaceAll(leaf, "CERTIFICATE", "CERTIFICATE REQUEST"),
			want: certAt + `"./ssl/cert.pem" contains a certificate request, not a certificate: use the certificate file issued by the CA`},
		"empty": {cert: "\n", want: certAt + `"./ssl/cert.pem" is empty: it must contain a certificate in PEM format`},
		"dashes of a word processor": {cert: strings.ReplaceAll(leaf, "-----", "—–"),
			want: certAt + `"./ssl/cert.pem" is missing the line -----BEGIN CERTIFICATE-----: use five hyphens on each side`},
		"PKCS #12": {cert: "\x30\x82\x03\x00\x02\x01\x03", want: certAt +
			`"./ssl/cert.pem" is in a binary format such as PKCS #12: convert it to PEM (openssl pkcs12 -in … -nodes -out …)`},
		"trusted certificate": {cert: leaf + strings.ReplaceAll(other, " CERT", " TRUSTED CERT"),
			want: certAt + `certificate 2 in "./ssl/cert.pem" is in an OpenSSL-specific format: convert it (openssl x509 -in … -out …)`},
	} {
		t.Run(name, func(t *testing.T) {
			saved := map[string][]byte{"./ssl/cert.pem": []byte(leaf), "./ssl/key.pem": []byte(key)}
			if test.cert != "" {
				saved["./ssl/cert.pem"] = []byte(test.cert)
			}
			if test.key != "" {
				saved["./ssl/key.pem"] = []byte(test.key)
			}
			wantProblems(t, sslDocument, saved, test.want)
		})
	}
}

// Earlier versions ignored the truncated certificate.
func TestTruncatedChainInActiveConfig(t *testing.T) {
	files := sslFiles(t)
	leaf := files["./ssl/cert.pem"]
	cut := slices.Concat(leaf, files["./ca.pem"][:100])
	r, problems := parse([]byte(sslDocument),
		memory(map[string][]byte{"./ssl/cert.pem": cut, "./ssl/key.pem": files["./ssl/key.pem"]}), today, AcceptedBefore)
	if r == nil || !bytes.Equal(r.Certificates[model.CertificateName].ChainPem, leaf) ||
		!strings.Contains(joined(problems), "warning: certificate 2") {
		t.Errorf("got %v", joined(problems))
	}
}
