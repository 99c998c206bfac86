package node

import (
	"crypto/tls"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"pgregory.net/rapid"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/bundle"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/opens"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
)

// A sketch is a config as a choice for each of its settings. Index 0 holds the server's settings, and
// each further index a route, which is absent if its map is nil.
type sketch []map[string]string

var serverChoices = map[string][]string{
	"trusted":  {"[127.0.0.1]", "[127.0.0.1, 10.0.0.1]", "[]"},
	"internal": {"false", "true"},
	"client_auth": {
		"[]", "{mode: require, ca_file: ca}", "{mode: request, ca_file: ca}", "{mode: require, ca_file: both}",
		"{mode: require, ca_file: ca, crl_file: crl}", "[{hosts: [a.test], mode: require, ca_file: ca}]",
		"[{hosts: ['*.test'], mode: request, ca_file: ca, crl_file: crl}]",
	},
}

var routeChoices = map[string][]string{
	"hosts": {"", "hosts: [a.test]", "hosts: ['*.test']", "hosts: [a.test, b.test]"},
	"path": {
		"path: /", "path: /admin", "path: /admin/x", "path: /admin, match: exact",
		"path: ^/admin, match: regex", "path: x$, match: regex", "path: ^/, match: regex",
	},
	"condition": {
		"", "", "methods: [GET]", "headers: {X-Mode: a}", "headers: {X-Client-Subject: 'CN=test certificate'}",
		"clients: [10.0.0.0/8]", "clients: [10.0.0.0/16, 127.0.0.1]", "query: {q: a}",
	},
	"rank":      {"", "", "", "priority: 1", "order: -1"},
	"listeners": {"", "", "listeners: [internal]", "listeners: [main]"},
	"ip":        {"", "", "ip: {allow: [10.0.0.0/8]}", "ip: {allow: [10.0.0.0/16, 127.0.0.1]}", "ip: {deny: [192.0.2.0/24]}"},
	"auth":      {"", "", "auth: {api_key: {keys_file: one}}", "auth: {api_key: {keys_file: two}}"},
	"target":    {"BACKEND1", "BACKEND1", "BACKEND2", "respond: {status: 403}", "respond: {status: 404, body: denied}"},
}

func choose(t *rapid.T, choices map[string][]string) map[string]string {
	chosen := map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(choices)) {
		chosen[key] = rapid.SampledFrom(choices[key]).Draw(t, key)
	}
	return chosen
}

// edited returns a copy of s with one or two changes.
func (s sketch) edited(t *rapid.T) sketch {
	s = slices.Clone(s)
	for range rapid.IntRange(1, 2).Draw(t, "edits") {
		i, choices := rapid.IntRange(0, len(s)-1).Draw(t, "index"), routeChoices
		if i == 0 {
			choices = serverChoices
		}
		switch {
		case s[i] == nil:
			s[i] = choose(t, choices)
		case i > 0 && rapid.IntRange(0, 4).Draw(t, "remove") == 4:
			s[i] = nil
		default:
			key := rapid.SampledFrom(slices.Sorted(maps.Keys(choices))).Draw(t, "key")
			s[i] = maps.Clone(s[i])
			s[i][key] = rapid.SampledFrom(choices[key]).Draw(t, key)
		}
	}
	return s
}

func (s sketch) String() string {
	text := fmt.Sprintf("ssl: {enabled: true, cert_file: cert, key_file: key, client_auth: %s}\nserver:\n  trusted_proxies: %s\n"+
		"  listeners: [{name: internal, port: 81, default: %s}]\n  reverse_proxy:\n", s[0]["client_auth"], s[0]["trusted"], s[0]["internal"])
	for i, route := range s[1:] {
		if route != nil {
			settings := slices.DeleteFunc(slices.Sorted(maps.Values(route)), func(v string) bool { return v == "" })
			text += fmt.Sprintf("    - {name: r%d, %s}\n", i, strings.Join(settings, ", "))
		}
	}
	return text
}

// A visit is a request, and the connection that it uses.
type visit struct {
	listener, host string
	certificate    int
	method, target string
	header         http.Header
}

func randomVisit(r *rand.Rand, keys []string) visit {
	pick := func(values ...string) string { return values[r.IntN(len(values))] }
	return visit{
		listener: pick(model.ListenerName, model.ListenerName, "internal"), host: pick("a.test", "b.test", "c.example"),
		certificate: r.IntN(4), method: pick("GET", "GET", "POST"), target: pick("/", "/admin", "/admin/x", "/admin/y", "/x") + pick("", "?q=a"),
		header: http.Header{
			"X-Forwarded-For":  {pick("10.0.0.7", "10.1.0.7", "192.0.2.7", "192.0.2.7, 10.0.0.1")},
			"X-Api-Key":        {pick(keys...)},
			"X-Mode":           {pick("a", "b")},
			"X-Client-Subject": {"CN=test certificate"},
		},
	}
}

// outcomes returns what each visit gets: a backend's name, "unmatched", or "rejected".
func outcomes(n *Node, visits []visit, certificates []tls.Certificate) (all []string) {
	transports := map[string]*http.Transport{}
	for _, v := range visits {
		scheme, key := "http://", ""
		if v.listener == model.ListenerName {
			scheme, key = "https://", fmt.Sprint(v.host, v.certificate)
		}
		if transports[key] == nil {
			transports[key] = &http.Transport{TLSClientConfig: &tls.Config{
				ServerName: v.host, InsecureSkipVerify: true, CurvePreferences: []tls.CurveID{tls.X25519},
				GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &certificates[v.certificate], nil },
			}}
			defer transports[key].CloseIdleConnections()
		}

		request, _ := http.NewRequest(v.method, scheme+addressOf(n, v.listener)+v.target, nil)
		request.Host, request.Header = v.host, v.header
		outcome := "rejected"
		if response, err := transports[key].RoundTrip(request); err == nil {
			body, _ := io.ReadAll(response.Body)
			response.Body.Close()
			if response.StatusCode == http.StatusOK {
				outcome = string(body)
			} else if response.StatusCode == http.StatusNotFound && string(body) != "denied" {
				outcome = "unmatched"
			}
		}
		all = append(all, outcome)
	}
	return all
}

// TestEveryOpeningIsReported sends the same requests through two configs, and compares what happens
// with the result of package opens, in both directions.
func TestEveryOpeningIsReported(t *testing.T) {
	ca, other := certtest.New(t), certtest.New(t)
	server, revoked := ca.Issue(t, "*.test"), ca.Issue(t)
	certificates := []tls.Certificate{{}, ca.Issue(t).TLS, revoked.TLS, other.Issue(t).TLS}
	keys := []string{strings.Repeat("a", 32), strings.Repeat("b", 32), "wrong"}
	files := map[string][]byte{
		"cert": server.ChainPEM, "key": server.KeyPEM, "ca": ca.PEM, "both": slices.Concat(ca.PEM, other.PEM),
		"crl": ca.Revoke(t, time.Now().Add(time.Hour), revoked),
		"one": []byte("a:" + keys[0]), "two": []byte("a:" + keys[0] + "\nb:" + keys[1]),
	}
	const backend = "backends: ['127.0.0.1:%d'], health_check: {type: none}"
	backends := strings.NewReplacer("BACKEND1", fmt.Sprintf(backend, textBackend(t, "one")), "BACKEND2", fmt.Sprintf(backend, textBackend(t, "two")))
	n, revision, opened := newLoopbackNode(t), uint64(0), 0

	rapid.Check(t, func(r *rapid.T) {
		first := sketch{choose(r, serverChoices), choose(r, routeChoices), choose(r, routeChoices), choose(r, routeChoices), nil}
		sketches := [2]sketch{first, first.edited(r)}
		random := rand.New(rand.NewPCG(rapid.Uint64().Draw(r, "seed"), 0))
		visits := make([]visit, 100)
		for i := range visits {
			visits[i] = randomVisit(random, keys)
		}

		var configs [2]*model.Resources
		var bundles [2]*bundle.Bundle
		var results [2][]string
		for i, s := range sketches {
			configs[i], _ = config.Parse([]byte(backends.Replace(s.String())), func(name string) ([]byte, error) { return files[name], nil })
			if configs[i] == nil {
				r.Skip("conflicting routes")
			}
			bundles[i], _ = bundle.Encode(configs[i])
			revision++
			g, err := n.Prepare(release(revision), bundles[i])
			if err != nil {
				r.Fatal(err)
			}
			n.Apply(g)
			results[i] = outcomes(n, visits, certificates)
		}

		for from, to := range []int{1, 0} {
			found := opens.Find(configs[from], configs[to])
			if inBundles := bundle.Openings(bundles[from], bundles[to]); fmt.Sprint(inBundles) != fmt.Sprint(found) {
				r.Fatalf("from\n%sto\n%sgot %v in the bundles, want %v", sketches[from], sketches[to], inBundles, found)
			}
			warns := slices.ContainsFunc(found, func(o opens.Opening) bool { return o.Kind != opens.Added })
			for i, v := range visits {
				before, after := results[from][i], results[to][i]
				if after == "rejected" || after == "unmatched" || before != "rejected" && before != "unmatched" {
					continue
				}
				if opened++; len(found) == 0 || before == "rejected" && !warns {
					r.Fatalf("from\n%sto\n%s%+v was %s and reaches backend %s; got %v", sketches[from], sketches[to], v, before, after, found)
				}
			}
		}
	})
	t.Logf("%d requests were let in by %d pairs of configs", opened, revision/2)
}

func TestFailedHandshakesAreCounted(t *testing.T) {
	registry := prometheus.NewRegistry()
	s := newClientAuthSite(t)
	s.Node = newNode(t, Options{Registerer: registry, Listen: "127.0.0.1:0", OwnPort: func(string) string { return "127.0.0.1:0" }})
	s.apply(1, clientAuthConfig, s.revoked)
	expired := s.ca.IssueUntil(t, time.Now().Add(-time.Hour))

	for _, pair := range []*certtest.Pair{{}, &s.revoked, &s.staff, &expired, &s.partner} {
		c := s.config("partners.example", nil)
		c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair.TLS, nil }
		s.get(client(t, c), model.ListenerName, "partners.example")
	}
	s.get(client(t, &tls.Config{ServerName: "www.example", RootCAs: certtest.New(t).Pool()}), model.ListenerName, "www.example")
	old := s.config("partners.example", nil)
	old.MinVersion, old.MaxVersion = tls.VersionTLS10, tls.VersionTLS11
	s.get(client(t, old), model.ListenerName, "partners.example")
	fetch(client(t, nil), "http://"+addressOf(s.Node, model.ListenerName))

	eventuallyReports(t, registry, "pyserve_tls_handshake_failures_total", map[string]float64{
		"main client_certificate_missing": 1, "main client_certificate_revoked": 1, "main client_certificate_untrusted": 1,
		"main client_certificate_expired": 1, "main rejected_by_client": 1, "main incompatible": 1, "main not_tls": 1,
	})
}
