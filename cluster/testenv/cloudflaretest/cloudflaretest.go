// Package cloudflaretest is a fake of the zone and DNS record endpoints of Cloudflare's API.
package cloudflaretest

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/miekg/dns"

	"github.com/pyserve/pyserve/control/certs/dnsrecords/bindtest"
	"github.com/pyserve/pyserve/node/nodetest/certtest"
)

// Token is the only valid API token. It can edit Zone.
const (
	Token = "cloudflare-test-token"
	Zone  = "example.org"
)

// Record is a DNS record in the API's format.
type Record struct {
	ID      string `json:"id"`
	Type    string `json:"type"`
	Name    string `json:"name"`
	Content string `json:"content"`
	TTL     int    `json:"ttl"`
	Proxied bool   `json:"proxied"`
}

// API is a running fake. It listens on loopback, with a certificate for api.cloudflare.com.
type API struct {
	// Address is the fake's host:port, and CA is the PEM root of its certificate.
	Address string
	CA      []byte
	// Transport sends all requests to the fake.
	Transport http.RoundTripper

	bind string

	mu      sync.Mutex // guards the fields below
	records []Record
	lastID  int
	writes  int // remaining successful writes; negative if unlimited
}

// Start starts a fake that stops when the test ends. If bind is the result of [bindtest.Start], the fake copies all
// changes to that server.
func Start(t testing.TB, bind string, records ...Record) *API {
	t.Helper()
	ca := certtest.New(t)
	issued := ca.Issue(t, "api.cloudflare.com")
	pair, err := tls.X509KeyPair(issued.ChainPEM, issued.KeyPEM)
	if err != nil {
		t.Fatal(err)
	}
	a := &API{CA: ca.PEM, bind: bind, records: records, writes: -1}
	mux := http.NewServeMux()
	mux.Handle("GET /client/v4/zones", a.endpoint(a.listZones))
	mux.Handle("GET /client/v4/zones/z1/dns_records", a.endpoint(a.list))
	mux.Handle("POST /client/v4/zones/z1/dns_records", a.endpoint(a.create))
	mux.Handle("DELETE /client/v4/zones/z1/dns_records/{id}", a.endpoint(a.delete))
	server := httptest.NewUnstartedServer(mux)
	server.TLS = &tls.Config{Certificates: []tls.Certificate{pair}}
	server.StartTLS()
	t.Cleanup(server.Close)
	a.Address = server.Listener.Addr().String()
	a.Transport = &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: ca.Pool()},
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, a.Address)
		},
	}
	return a
}

// Records returns all records as sorted lines of name, TTL, type and content.
func (a *API) Records() (lines []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, r := range a.records {
		line := fmt.Sprintf("%s %d %s %s", r.Name, r.TTL, r.Type, r.Content)
		if r.Proxied {
			line += " proxied"
		}
		lines = append(lines, line)
	}
	slices.Sort(lines)
	return lines
}

// LimitWrites makes writes fail after n more. A negative n removes the limit.
func (a *API) LimitWrites(n int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.writes = n
}

type failure struct {
	status  int
	Code    int    `json:"code"`
	Message string `json:"message"`
}

func (a *API) endpoint(handle func(*http.Request) (any, *failure)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		a.mu.Lock()
		defer a.mu.Unlock()
		var result any
		var f *failure
		switch isWrite := r.Method != http.MethodGet; {
		case r.Header.Get("Authorization") != "Bearer "+Token:
			f = &failure{http.StatusForbidden, 9109, "Invalid access token"}
		case isWrite && a.writes == 0:
			f = &failure{http.StatusTooManyRequests, 971, "Please wait and consider throttling your request speed"}
		default:
			if result, f = handle(r); isWrite {
				a.writes--
			}
		}
		failures := []*failure{}
		if f != nil {
			failures = append(failures, f)
			w.WriteHeader(f.status)
		}
		json.NewEncoder(w).Encode(map[string]any{"success": f == nil, "errors": failures, "result": result})
	}
}

func (a *API) listZones(*http.Request) (any, *failure) {
	return []any{map[string]string{"id": "z1", "name": Zone}}, nil
}

func (a *API) list(r *http.Request) (any, *failure) {
	return slices.DeleteFunc(append([]Record{}, a.records...), func(record Record) bool {
		return record.Name != r.FormValue("name")
	}), nil
}

func (a *API) create(r *http.Request) (any, *failure) {
	var record Record
	if err := json.NewDecoder(r.Body).Decode(&record); err != nil {
		return nil, &failure{http.StatusBadRequest, 9207, "Request body is invalid."}
	}
	record.Name = strings.TrimPrefix(record.Name+"."+Zone, "@.")
	if record.TTL != 1 && (record.TTL < 60 || record.TTL > 86400) {
		return nil, &failure{http.StatusBadRequest, 9021, "TTL must be between 60 and 86400 seconds, or 1 for Automatic."}
	}
	for _, other := range a.records {
		if other.Name == record.Name && other.Type == record.Type && other.Content == record.Content {
			return nil, &failure{http.StatusBadRequest, 81058, "An identical record already exists."}
		}
	}
	a.lastID++
	record.ID = strconv.Itoa(a.lastID)
	a.records = append(a.records, record)
	return record, a.publish(record, (*dns.Msg).Insert)
}

func (a *API) delete(r *http.Request) (any, *failure) {
	i := slices.IndexFunc(a.records, func(record Record) bool { return record.ID == r.PathValue("id") })
	if i < 0 {
		return nil, &failure{http.StatusNotFound, 81044, "Record does not exist."}
	}
	record := a.records[i]
	a.records = slices.Delete(a.records, i, i+1)
	return map[string]string{"id": record.ID}, a.publish(record, (*dns.Msg).Remove)
}

// publish sends a change to BIND.
func (a *API) publish(r Record, change func(*dns.Msg, []dns.RR)) *failure {
	if a.bind == "" {
		return nil
	}
	record, err := dns.NewRR(fmt.Sprintf("%s. %d IN %s %s", r.Name, r.TTL, r.Type, r.Content))
	if err == nil {
		m := new(dns.Msg).SetUpdate(Zone + ".")
		change(m, []dns.RR{record})
		m.SetTsig("edge.", dns.HmacSHA256, 300, 0)
		_, _, err = (&dns.Client{Net: "tcp", TsigSecret: map[string]string{"edge.": bindtest.Secret}}).Exchange(m, a.bind)
	}
	if err != nil {
		return &failure{http.StatusInternalServerError, 10000, err.Error()}
	}
	return nil
}
