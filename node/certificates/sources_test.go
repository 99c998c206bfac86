package certificates

import (
	"crypto/tls"
	"net"
	"testing"
	"time"

	"github.com/pyserve/pyserve/node/nodetest/certtest"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// acceptedAt is a connection that has only a local address.
type acceptedAt struct {
	net.Conn
	ip string
}

func (c acceptedAt) LocalAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(c.ip), Port: 443} }

func TestPrecedenceOfSources(t *testing.T) {
	ca, now := certtest.New(t), time.Now()
	pairs := map[string]certtest.Pair{
		"file":         ca.Issue(t, "both.example", "pending.example", "late.example", "file.test"),
		"expired file": ca.IssueUntil(t, now.Add(-time.Hour), "old.example"),
		"acme":         ca.Issue(t, "both.example", "old.example", "acme.test"),
		"expired acme": ca.IssueUntil(t, now.Add(-time.Hour), "late.example"),
		"local":        ca.Issue(t, "a.test", "file.test", "acme.test", "removed.example"),
		"local IP":     ca.Issue(t, "10.0.0.1"),
	}
	issued := func(name string, local bool) Pair {
		return Pair{pairs[name].ChainPEM, pairs[name].KeyPEM, local}
	}
	store := NewStore()
	err := store.SetIssued([]Pair{
		issued("acme", false), issued("expired acme", false), issued("local", true), issued("local IP", true),
	})
	if err != nil {
		t.Fatal(err)
	}
	file := parse(t, pairs["file"])
	files := NewIndex([]*Certificate{file, parse(t, pairs["expired file"])})

	replace := Settings{PreferACME: []string{"both.example", "late.example", "pending.example"}}
	local := Settings{LocalCA: &resourcev1.LocalCa{}}
	for _, c := range []struct {
		settings            Settings
		host, address, want string
	}{
		{Settings{}, "both.example", "", "file"},
		{Settings{}, "old.example", "", "acme"},
		{replace, "both.example", "", "acme"},
		{replace, "pending.example", "", "file"},
		{replace, "late.example", "", "file"},
		{Settings{}, "a.test", "", "file"},
		{local, "a.test", "", "local"},
		{local, "removed.example", "", "file"},
		{local, "file.test", "", "file"},
		{local, "acme.test", "", "acme"},
		{local, "", "10.0.0.1", "local IP"},
		{local, "", "10.0.0.2", "file"},
		{local, "unknown.test", "10.0.0.1", "file"},
	} {
		hello := &tls.ClientHelloInfo{
			ServerName: c.host, Conn: acceptedAt{ip: c.address}, SupportedVersions: []uint16{tls.VersionTLS13},
		}
		got := store.Selector(files, file, c.settings).find(hello, now).Leaf()
		if !got.Equal(pairs[c.want].TLS.Leaf) {
			t.Errorf("%+v: got the certificate for %v %v", c, got.DNSNames, got.IPAddresses)
		}
	}
}

func TestLocalCertificateIsNotServedForOtherNames(t *testing.T) {
	pair, store := certtest.New(t).Issue(t, "a.test"), NewStore()
	if err := store.SetIssued([]Pair{{pair.ChainPEM, pair.KeyPEM, true}}); err != nil {
		t.Fatal(err)
	}

	s := store.Selector(nil, nil, Settings{LocalCA: &resourcev1.LocalCa{}})
	for host, want := range map[string]bool{"a.test": true, "": true, "shop.example.com": false} {
		if _, err := connect(t, s, &tls.Config{ServerName: host}); (err == nil) != want {
			t.Errorf("%q: got %v, want a handshake: %v", host, err, want)
		}
	}
}
