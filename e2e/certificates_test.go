package e2e

import (
	"bufio"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"testing"

	"github.com/pyserve/pyserve/node/nodetest/certtest"
)

// tlsVisitor is a client that keeps its connection and its TLS session.
type tlsVisitor struct {
	*tls.Conn
	in *bufio.Reader
}

func visit(t *testing.T, address string, config *tls.Config) tlsVisitor {
	t.Helper()
	conn, err := tls.Dial("tcp", address, config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	v := tlsVisitor{conn, bufio.NewReader(conn)}
	v.request(t)
	return v
}

// request sends a request on the open connection. Reading the response also processes TLS 1.3 session
// tickets.
func (v tlsVisitor) request(t *testing.T) {
	t.Helper()
	fmt.Fprintf(v, "GET /x HTTP/1.1\r\nHost: %s\r\n\r\n", v.ConnectionState().ServerName)
	response, err := http.ReadResponse(v.in, nil)
	if err != nil {
		t.Fatalf("%s: %v", v.ConnectionState().ServerName, err)
	}
	io.Copy(io.Discard, response.Body)
	if response.StatusCode != http.StatusOK {
		t.Errorf("%s: %s", v.ConnectionState().ServerName, response.Status)
	}
}

// TestCertificatesByName serves several domains. An apply that adds one keeps all connections and TLS sessions.
func TestCertificatesByName(t *testing.T) {
	t.Parallel()
	c := newCluster(t, "n1", "n2", "n3")
	b, authority := newBackend(t, "b"), certtest.New(t)
	document := fmt.Sprintf("server:\n  reverse_proxy:\n    - {path: /, host: 127.0.0.1, port: %d}\nssl:\n"+
		"  enabled: true\n  certificates:\n", b.port)
	serials := make(map[string]string)
	add := func(host string) {
		pair := authority.Issue(t, host)
		c.write(host+".pem", string(pair.ChainPEM))
		c.write(host+".key", string(pair.KeyPEM))
		document += fmt.Sprintf("    - {cert_file: %[1]s.pem, key_file: %[1]s.key}\n", host)
		serials[host] = fmt.Sprintf("%x", pair.TLS.Leaf.SerialNumber.Bytes())
	}
	add("shop.example.com")
	add("blog.example.com")
	c.mustApply(document)

	var open []tlsVisitor
	sessions := make(map[uint16]*tls.Config)
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		sessions[version] = &tls.Config{
			RootCAs: authority.Pool(), ServerName: "shop.example.com", MaxVersion: version,
			ClientSessionCache: tls.NewLRUClientSessionCache(0),
		}
		for i, n := range c.nodes {
			v := visit(t, n.listen, sessions[version])
			if resumed := v.ConnectionState().DidResume; resumed != (i > 0) {
				t.Errorf("%s at %s: resumed %t", tls.VersionName(version), n.name, resumed)
			}
			open = append(open, v, visit(t, n.listen, &tls.Config{RootCAs: authority.Pool(), ServerName: "blog.example.com"}))
		}
	}

	add("docs.example.com")
	c.mustApply(document)
	for _, v := range open {
		v.request(t)
	}
	for _, n := range c.nodes {
		visit(t, n.listen, &tls.Config{RootCAs: authority.Pool(), ServerName: "docs.example.com"})
		for version, config := range sessions {
			if !visit(t, n.listen, config).ConnectionState().DidResume {
				t.Errorf("%s at %s: the session does not resume after the apply", tls.VersionName(version), n.name)
			}
		}
	}

	var got struct {
		Certificates []struct {
			Names, Nodes                  []string
			Issuer, Serial, Source, State string
		}
	}
	r := c.ctl("get", "certificates", "-o", "json")
	if err := json.Unmarshal([]byte(r.stdout), &got); err != nil || len(got.Certificates) != len(serials) {
		t.Fatalf("%v: %s%s", err, r.stdout, r.stderr)
	}
	for _, one := range got.Certificates {
		if one.Serial != serials[one.Names[0]] || one.Source != "file" || one.State != "valid" ||
			one.Issuer != "test authority" || !slices.Equal(one.Nodes, []string{"n1", "n2", "n3"}) {
			t.Errorf("%+v, want the serial %s", one, serials[one.Names[0]])
		}
	}
	c.ctl("--control", c.nodes[0].gossip, "get", "certificates", "-o", "wide").must(t, 0, "docs.example.com", "n1")
}
