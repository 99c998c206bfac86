package certificates

import (
	"crypto/tls"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/nodetest/certtest"
)

func parse(t testing.TB, p certtest.Pair) *Certificate {
	t.Helper()
	c, err := Parse(p.ChainPEM, p.KeyPEM)
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// connect runs a handshake and reads a byte, since TLS 1.3 tickets arrive after the handshake.
func connect(t testing.TB, s *Selector, client *tls.Config) (tls.ConnectionState, error) {
	t.Helper()
	a, b := net.Pipe()
	defer a.Close()
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer b.Close()
		server := tls.Server(b, s.Config())
		server.Write([]byte{1}) // fails if the handshake does
	}()
	client = client.Clone()
	client.InsecureSkipVerify = true // the tests compare certificates
	conn := tls.Client(a, client)
	_, err := conn.Read(make([]byte, 1))
	a.Close()
	<-done
	return conn.ConnectionState(), err
}

func TestSelect(t *testing.T) {
	authority := certtest.New(t)
	issue := func(names ...string) *Certificate { return parse(t, authority.Issue(t, names...)) }
	until := func(end time.Duration, names ...string) *Certificate {
		return parse(t, authority.IssueUntil(t, time.Now().Add(end), names...))
	}
	known := map[string]*Certificate{
		"default":   issue("www.example.com"),
		"shop":      issue("shop.example.com", "Other.Example"),
		"wildcard":  issue("*.example.com", "example.com"),
		"rsa":       parse(t, authority.IssueRSA(t, "both.example")),
		"ecdsa":     until(time.Hour, "both.example"),
		"long":      until(48*time.Hour, "twice.example"),
		"short":     until(2*time.Hour, "twice.example"),
		"expired":   until(-time.Hour, "old.example.com"),
		"all old":   until(-time.Hour, "past.example"),
		"issued":    issue("acme.example", "shop.example.com", "any.example.com"),
		"issued *":  issue("*.acme.example"),
		"issued no": until(-time.Hour, "late.example"),
	}
	var files []*Certificate
	store := NewStore()
	var pairs []issuedPair
	for name, c := range known {
		if strings.HasPrefix(name, "issued") {
			pairs = append(pairs, issuedPair{certificate: c})
		} else {
			files = append(files, c)
		}
	}
	store.issued.Store(newIssued(pairs))
	s := store.Selector(NewIndex(files), known["default"], Settings{})
	onlyRSA := []uint16{tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256}
	for _, c := range []struct {
		host, want string
		suites     []uint16
	}{
		{"", "default", nil}, {"unknown.example", "default", nil}, {"www.example.com", "default", nil},
		{"shop.example.com", "shop", nil}, {"SHOP.example.COM", "shop", nil}, {"other.example", "shop", nil},
		{"any.example.com", "wildcard", nil}, {"example.com", "wildcard", nil}, {"a.b.example.com", "default", nil},
		{"both.example", "ecdsa", nil}, {"both.example", "rsa", onlyRSA}, {"twice.example", "long", nil},
		{"old.example.com", "wildcard", nil}, {"past.example", "all old", nil},
		{"acme.example", "issued", nil}, {"a.acme.example", "issued *", nil}, {"late.example", "issued no", nil},
	} {
		state, err := connect(t, s, &tls.Config{ServerName: c.host, CipherSuites: c.suites, MaxVersion: maxVersion(c.suites)})
		if err != nil {
			t.Errorf("%q: %v", c.host, err)
			continue
		}
		if got := state.PeerCertificates[0]; !got.Equal(known[c.want].Leaf()) {
			t.Errorf("%q with %d suites: %v, want %s", c.host, len(c.suites), got.DNSNames, c.want)
		}
	}
}

// maxVersion is TLS 1.2 if the client limits its suites, which TLS 1.3 ignores.
func maxVersion(suites []uint16) uint16 {
	if suites == nil {
		return tls.VersionTLS13
	}
	return tls.VersionTLS12
}

func TestHandshake(t *testing.T) {
	pair := certtest.New(t).Issue(t, "example.com")
	s := site("", Settings{}, pair, t)
	state, err := connect(t, s, &tls.Config{NextProtos: []string{"h2", "http/1.1"}})
	if err != nil || state.NegotiatedProtocol != "h2" || state.Version != tls.VersionTLS13 || state.CurveID != tls.X25519MLKEM768 {
		t.Errorf("%q, %x, %v, %v", state.NegotiatedProtocol, state.Version, state.CurveID, err)
	}
	if state, err = connect(t, s, &tls.Config{NextProtos: []string{"http/0.9"}}); err != nil || state.NegotiatedProtocol != "" {
		t.Errorf("with an old protocol: %q, %v", state.NegotiatedProtocol, err)
	}
	if _, err = connect(t, s, &tls.Config{MaxVersion: tls.VersionTLS11}); err == nil {
		t.Error("TLS 1.1 is accepted")
	}
	s = site("", Settings{MinVersion: tls.VersionTLS13}, pair, t)
	if _, err = connect(t, s, &tls.Config{MaxVersion: tls.VersionTLS12}); err == nil {
		t.Error("TLS 1.2 is accepted")
	}
}

func TestIssuedCertificatesNeedNoNewSelector(t *testing.T) {
	authority := certtest.New(t)
	first, second := authority.Issue(t, "a.example"), authority.Issue(t, "b.example")
	store := NewStore()
	s := store.Selector(nil, nil, Settings{})
	if _, err := connect(t, s, &tls.Config{}); err == nil {
		t.Error("a handshake without a certificate")
	}
	pairs := []Pair{{Chain: first.ChainPEM, Key: first.KeyPEM}, {Chain: second.ChainPEM, Key: []byte("broken")}}
	if err := store.SetIssued(pairs); err == nil || !strings.Contains(err.Error(), "issued certificate 2") {
		t.Errorf("%v", err)
	}
	parsed := store.issued.Load().pairs[0].certificate
	pairs[1].Key = second.KeyPEM
	if err := store.SetIssued(pairs); err != nil || store.issued.Load().pairs[0].certificate != parsed {
		t.Errorf("%v; or a known certificate was parsed again", err)
	}
	for host, want := range map[string]certtest.Pair{"a.example": first, "b.example": second, "": first} {
		if state, err := connect(t, s, &tls.Config{ServerName: host}); err != nil || !state.PeerCertificates[0].Equal(want.TLS.Leaf) {
			t.Errorf("%q: %v", host, err)
		}
	}
}
