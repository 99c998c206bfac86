package acme

import (
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"
)

// zone is the only server of example.com and example.net, and a resolver at the same time.
type zone struct {
	mu  sync.Mutex // guards txt
	txt []string   // of proof.example.net
}

func (z *zone) ServeDNS(w dns.ResponseWriter, question *dns.Msg) {
	z.mu.Lock()
	defer z.mu.Unlock()
	m := new(dns.Msg)
	m.SetReply(question)
	add := func(record string) {
		r, err := dns.NewRR(record)
		if err != nil {
			panic(err)
		}
		m.Answer = append(m.Answer, r)
	}
	switch q := question.Question[0]; {
	case q.Name == "_acme-challenge.example.com.":
		add("_acme-challenge.example.com. 60 IN CNAME proof.example.net.")
	case q.Qtype == dns.TypeNS && q.Name == "example.net.":
		add("example.net. 60 IN NS ns.example.net.")
	case q.Qtype == dns.TypeA && q.Name == "ns.example.net.":
		add("ns.example.net. 60 IN A 127.0.0.1")
	case q.Qtype == dns.TypeTXT && q.Name == "proof.example.net.":
		for _, text := range z.txt {
			add("proof.example.net. 60 IN TXT " + text)
		}
	}
	w.WriteMsg(m)
}

func startZone(t *testing.T) (*zone, *zoneServers) {
	t.Helper()
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	z := &zone{}
	server := &dns.Server{PacketConn: socket, Handler: z}
	ended := make(chan error)
	go func() { ended <- server.ActivateAndServe() }()
	t.Cleanup(func() {
		socket.Close()
		<-ended
	})
	servers, err := newZoneServers(socket.LocalAddr().String())
	if err != nil {
		t.Fatal(err)
	}
	return z, servers
}

func TestRecordsAreLookedUpAtTheServersOfTheZone(t *testing.T) {
	z, servers := startZone(t)
	ctx := t.Context()
	name := servers.canonical(ctx, "_acme-challenge.example.com")
	if name != "proof.example.net" {
		t.Fatalf("the record belongs to %s", name)
	}
	if addresses, err := servers.of(ctx, name); err != nil || !slices.Equal(addresses, []string{servers.resolver}) {
		t.Errorf("servers %v, %v; want %s", addresses, err, servers.resolver)
	}
	for _, c := range []struct {
		txt     []string
		missing int
	}{{nil, 1}, {[]string{"other"}, 1}, {[]string{"other", "value"}, 0}} {
		z.mu.Lock()
		z.txt = c.txt
		z.mu.Unlock()
		if missing, err := servers.without(ctx, name, "value"); err != nil || len(missing) != c.missing {
			t.Errorf("with the records %v, %v lack it (%v)", c.txt, missing, err)
		}
	}
}

// In some networks, only the resolver responds to DNS.
func TestUnreachableServersAreNoReasonToFail(t *testing.T) {
	log, now := &strings.Builder{}, time.Now()
	e := New(Options{Logger: slog.New(slog.NewTextHandler(log, nil)), Now: func() time.Time { now = now.Add(unknownTimeout); return now }})
	socket, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close() // nothing reads from it
	servers := &zoneServers{socket.LocalAddr().String(), &dns.Client{Timeout: 10 * time.Millisecond}}
	if err := (&job{Engine: e}).awaitRecord(t.Context(), servers, "_acme-challenge.example.com", "value"); err != nil || !strings.Contains(log.String(), "the authority is asked now") {
		t.Errorf("%v; %s", err, log)
	}
}
