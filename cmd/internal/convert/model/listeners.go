package model

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Socket is an address that the source proxy listens on.
type Socket struct {
	Host string // empty for all addresses
	Port int
}

// SocketOptions are the options of a socket.
type SocketOptions struct {
	TLS, HTTP3, ProxyProtocol bool
	// IPv4Only restricts a socket without a host to 0.0.0.0.
	IPv4Only bool
}

// Listen declares a socket. The options of repeated declarations are combined.
func (c *Config) Listen(s Socket, o SocketOptions) {
	if c.sockets == nil {
		c.sockets = make(map[Socket]SocketOptions)
	}
	if old, ok := c.sockets[s]; ok {
		o.TLS, o.HTTP3 = old.TLS || o.TLS, old.HTTP3 || o.HTTP3
		o.ProxyProtocol, o.IPv4Only = old.ProxyProtocol || o.ProxyProtocol, old.IPv4Only && o.IPv4Only
	}
	c.sockets[s] = o
}

// IsTLS reports whether a declared socket uses TLS.
func (c *Config) IsTLS(s Socket) bool { return c.sockets[s].TLS }

// On returns the condition that a request arrived on one of the sockets. Declare all sockets first.
func (c *Config) On(at Position, sockets ...Socket) *Cond {
	var own []Socket
	var shared []*Cond
	for _, s := range sockets {
		every := Socket{Port: s.Port}
		switch {
		case !c.IsShadowed(s):
			if !slices.Contains(own, s) {
				own = append(own, s)
			}
		case !slices.Contains(sockets, every):
			shared = append(shared, And(c.On(at, every), c.UnknownURL(at,
				"nodes cannot listen on %s and on all addresses with port %d: use another port", s.Host, s.Port)))
		}
	}
	if own != nil {
		shared = append(shared, &Cond{region: region{sockets: own}})
	}
	return Or(shared...)
}

// IsShadowed reports whether another socket listens on the same port on all addresses.
func (c *Config) IsShadowed(s Socket) bool {
	_, ok := c.sockets[Socket{Port: s.Port}]
	return ok && s.Host != ""
}

type listener struct {
	Name          string `yaml:"name"`
	Host          string `yaml:"host,omitempty"`
	Port          int    `yaml:"port"`
	SSL           bool   `yaml:"ssl,omitempty"`
	HTTP3         bool   `yaml:"http3,omitempty"`
	ProxyProtocol bool   `yaml:"proxy_protocol,omitempty"`
}

// openSockets returns the sockets that become listeners. The first is the main listener, preferably HTTPS.
func (c *Config) openSockets() []Socket {
	rank := func(s Socket) int {
		return slices.Index([]bool{c.IsTLS(s) && s.Port == 443, c.IsTLS(s), s.Port == 80, true}, true)
	}
	return slices.DeleteFunc(slices.SortedFunc(maps.Keys(c.sockets), func(a, b Socket) int {
		return cmp.Or(rank(a)-rank(b), a.Port-b.Port, strings.Compare(a.Host, b.Host))
	}), c.IsShadowed)
}

// addListeners adds the listeners to the server section and returns their names.
func (c *Config) addListeners(s *server, file string) map[Socket]string {
	names := map[Socket]string{}
	for i, at := range c.openSockets() {
		o := c.sockets[at]
		http3 := o.HTTP3 && o.TLS && !o.ProxyProtocol
		l := listener{fmt.Sprintf("port-%d", at.Port), at.Host, at.Port, o.TLS, http3, o.ProxyProtocol}
		if at.Host != "" {
			l.Name = strings.NewReplacer(".", "-", ":", "-").Replace(strings.Trim(at.Host, ":")) + "-" + l.Name
		} else if o.IPv4Only {
			l.Host = "0.0.0.0"
		}
		if o.ProxyProtocol && len(s.TrustedProxies) == 0 {
			s.TrustedProxies = []string{"127.0.0.1"}
			c.Listf(Position{File: file, Line: 1},
				"port %d expects the PROXY protocol: replace 127.0.0.1 in server.trusted_proxies with the senders' addresses", at.Port)
		}
		switch {
		case i == 0:
			l.Name, s.Host, s.Port, s.HTTP3, s.ProxyProtocol, s.tls = "main", l.Host, l.Port, l.HTTP3, l.ProxyProtocol, l.SSL
		case s.tls && !l.SSL && s.HTTPPort == 0 && l.Host == s.Host && l.ProxyProtocol == s.ProxyProtocol:
			l.Name, s.HTTPPort = "http", l.Port
		default:
			s.Listeners = append(s.Listeners, l)
		}
		names[at] = l.Name
	}
	return names
}

type sslSection struct {
	Enabled      bool          `yaml:"enabled"`
	CertFile     string        `yaml:"cert_file,omitempty"`
	KeyFile      string        `yaml:"key_file,omitempty"`
	Certificates []Certificate `yaml:"certificates,omitempty"`
	MinVersion   string        `yaml:"min_version,omitempty"`
	ClientAuth   Map           `yaml:"client_auth,omitempty"`
	ACME         *Map          `yaml:"acme,omitempty"`
}

func (c *Config) sslSection(file string) *sslSection {
	s := &sslSection{MinVersion: c.SSL.MinVersion, ClientAuth: c.SSL.ClientAuth}
	all := c.SSL.Certificates
	if c.SSL.ACME != nil {
		s.ACME = &c.SSL.ACME
	} else if len(all) == 0 {
		all = []Certificate{{"./cert.pem", "./key.pem"}}
		c.Listf(Position{File: file, Line: 1}, "no certificate was converted: set ssl.cert_file and ssl.key_file, or ssl.acme")
	}
	if len(all) > 0 {
		s.CertFile, s.KeyFile, s.Certificates = all[0].CertFile, all[0].KeyFile, all[1:]
	}
	return s
}

// acmeComment returns a commented-out acme section for the end of the ssl section. It is not enabled,
// because that would accept the CA's terms of service.
func (s *SSL) acmeComment() string {
	if len(s.Hosts) == 0 {
		return ""
	}
	return fmt.Sprintf(`  # To replace the files with automatic certificates, uncomment the lines below.
  # acme:
  #   hosts: %s
  #   replace_files: true
`, oneLine(s.Hosts))
}
