package dnsrecords

import (
	"net"
	"sync/atomic"
	"testing"

	"github.com/miekg/dns"
)

func TestReplaceBelowAWildcard(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var updates atomic.Int32
	server := &dns.Server{Listener: listener, MsgAcceptFunc: func(dns.Header) dns.MsgAcceptAction { return dns.MsgAccept }}
	server.Handler = dns.HandlerFunc(func(w dns.ResponseWriter, request *dns.Msg) {
		m := new(dns.Msg).SetReply(request)
		switch {
		case request.Opcode == dns.OpcodeQuery:
			m.Answer = records(request.Question[0].Name, set("192.0.2.99").Addresses, 0)
		case request.Answer[len(request.Answer)-1].Header().Class != dns.ClassNONE: // requires existing records
			m.Rcode = dns.RcodeNXRrset
		default:
			updates.Add(1)
		}
		w.WriteMsg(m)
	})
	done := make(chan error)
	go func() { done <- server.ActivateAndServe() }()
	defer func() {
		listener.Close()
		<-done
	}()
	u := &Update{Server: listener.Addr().String(), Zone: "example.org"}
	for _, address := range []string{"192.0.2.1", "192.0.2.99"} {
		if err := u.Replace(t.Context(), "www.example.org", IPv4, set(address)); err != nil {
			t.Errorf("Replace with %s: %v", address, err)
		}
	}
	if got := updates.Load(); got != 2 {
		t.Errorf("got %d accepted updates, want 2", got)
	}
}
