package main

import (
	"fmt"
	"net"
	"strings"
	"testing"
)

func TestParseListen(t *testing.T) {
	for flag, want := range map[string]string{
		"":               " map[] <nil>",
		"127.0.0.1:8443": "127.0.0.1:8443 map[] <nil>",
		"127.0.0.1:8443, http=127.0.0.1:8080,x=[::1]:1": "127.0.0.1:8443 map[http:127.0.0.1:8080 x:[::1]:1] <nil>",
		"http=:80,main=:443":                            ":443 map[http::80] <nil>",
		"http=:80":                                      " map[http::80] <nil>",
		"here":                                          `invalid address "here"`,
		"=:80":                                          `invalid address "=:80"`,
		":80,:81":                                       "duplicate address for listener main",
		":80,x=:1,x=:2":                                 "duplicate address for listener x",
		":80,":                                          `invalid address ""`,
	} {
		main, further, err := parseListen(flag)
		if got := fmt.Sprint(main, " ", further, " ", err); !strings.Contains(got, want) {
			t.Errorf("%q: %s, want %s", flag, got, want)
		}
	}
}

// Startup probes the --listen ports by binding them, except those that systemd has bound.
func TestCheckPortsSkipsActivatedSockets(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	o := nodeOptions{listen: l.Addr().String(), gossip: "127.0.0.1:0"}
	if err := o.checkPorts(); err == nil {
		t.Error("checkPorts accepted a port that is in use")
	}
	o.activated = []*net.TCPListener{l.(*net.TCPListener)}
	if err := o.checkPorts(); err != nil {
		t.Errorf("checkPorts with an activated socket = %v, want nil", err)
	}
}
