// Package quickconfig converts the --from and --to flags of pyserve run to a config file, and creates the
// self-signed certificates that the file references. Package config validates the result.
package quickconfig

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/syntax"
)

// Options holds the flags.
type Options struct {
	From, To []string // pairs
	Email    string
	Dir      string // the data directory
	LocalCA  bool   // whether the local CA certifies the private names that it can
	// Editable selects the config of --print-config, which has defaults for further routes and for
	// later changes.
	Editable bool
}

// Config is a generated config.
type Config struct {
	Data       []byte
	SelfSigned map[string]string // the absolute path of each certificate, by host
	LocalCA    bool              // whether a host uses the local CA
}

// document is the subset of the config file that the flags can express.
type document struct {
	Server struct {
		Host      string            `yaml:"host,omitempty"`
		Port      int               `yaml:"port"`
		HTTPPort  int               `yaml:"http_port,omitempty"`
		Listeners []listener        `yaml:"listeners,omitempty"`
		Timeouts  map[string]string `yaml:"timeouts,flow"`
		Rollout   map[string]string `yaml:"rollout,omitempty,flow"`
		Defaults  map[string]bool   `yaml:"defaults,omitempty"`
		Routes    []*route          `yaml:"reverse_proxy"`
	} `yaml:"server"`
	SSL struct {
		Enabled      bool                `yaml:"enabled,omitempty"`
		Certificates []map[string]string `yaml:"certificates,omitempty"`
		ACME         *acme               `yaml:"acme,omitempty,flow"`
		LocalCA      bool                `yaml:"local_ca,omitempty"`
	} `yaml:"ssl,omitempty"`
}

type listener struct {
	Name string `yaml:"name"`
	Host string `yaml:"host,omitempty"`
	Port int    `yaml:"port"`
	SSL  bool   `yaml:"ssl,omitempty"`
}

type route struct {
	Path         string   `yaml:"path"`
	Hosts        []string `yaml:"hosts,omitempty,flow"`
	Listeners    []string `yaml:"listeners,omitempty,flow"`
	PreserveHost *bool    `yaml:"preserve_host,omitempty"`
	Backends     []string `yaml:"backends,flow"`
}

type acme struct {
	Email string `yaml:"email,omitempty"`
}

// address is a --from value.
type address struct {
	listener        // without a name
	host     string // the route's host; empty for all hosts
}

// parseAddress parses [SCHEME://]HOST[:PORT]. A name implies HTTPS. An IP address without https:// is the address
// to listen on.
func parseAddress(text string) (a address, err error) {
	if !strings.Contains(text, "://") {
		text = "//" + text
	}
	u, err := url.Parse(text)
	if err != nil || u.Host == "" || u.User != nil || u.Scheme != "" && u.Scheme != "http" && u.Scheme != "https" {
		return a, errors.New("expected a name such as shop.example.com, or a port such as :8080")
	}
	host := strings.TrimSuffix(strings.ToLower(u.Hostname()), ".")
	isName := host != "" && net.ParseIP(host) == nil
	switch a.SSL = u.Scheme == "https" || u.Scheme == "" && isName; {
	case u.RequestURI() != "/" || u.Fragment != "":
		return a, errors.New("paths require a config file; create one with --print-config")
	case strings.Contains(host, "*"):
		return a, errors.New("wildcards require a config file; create one with --print-config")
	case a.SSL && host == "":
		return a, errors.New("HTTPS requires a name, such as localhost")
	case isName && strings.Trim(host, "0123456789") == "":
		return a, fmt.Errorf("write a port as :%s", host)
	case isName:
		a.host, err = host, syntax.CheckHostName(host)
	case a.SSL:
		a.host = host
	default:
		a.Host = host
	}
	if a.Port = 80; a.SSL {
		a.Port = 443
	}
	if u.Port() != "" {
		if a.Port, _ = strconv.Atoi(u.Port()); a.Port < 1 || a.Port > 65535 {
			return a, errors.New("the port must be between 1 and 65535")
		}
	}
	return a, err
}

// isPublic reports whether a public CA can issue a certificate for the address.
func (a address) isPublic() bool {
	return a.SSL && net.ParseIP(a.host) == nil && !model.IsPrivateName(a.host) && !strings.Contains(a.host, "_")
}

// New returns the config for o. It writes to o.Dir only if a host needs a new self-signed certificate.
func New(o Options, now time.Time) (*Config, error) {
	if len(o.From) != len(o.To) || len(o.From) == 0 {
		return nil, fmt.Errorf("each --from requires one --to, but there are %d and %d", len(o.From), len(o.To))
	}
	addresses := make([]address, len(o.From))
	for i, from := range o.From {
		var err error
		if addresses[i], err = parseAddress(from); err != nil {
			return nil, fmt.Errorf("--from %.80q: %w", from, err)
		}
	}
	var d document
	d.Server.Timeouts = map[string]string{"shutdown_delay": "0s"} // there is no load balancer to wait for
	names, err := d.addListeners(addresses)
	if err != nil {
		return nil, err
	}
	if o.Editable {
		d.addDefaults(addresses)
	}
	d.addRoutes(addresses, o.To, names)
	c := &Config{SelfSigned: map[string]string{}}
	for _, a := range addresses {
		if a.isPublic() {
			d.SSL.ACME = &acme{o.Email}
		} else if a.SSL && o.LocalCA && model.LocalCAPermits(nil, a.host) {
			d.SSL.LocalCA, c.LocalCA = true, true
		} else if a.SSL && c.SelfSigned[a.host] == "" {
			certificate, key, err := ensureSelfSigned(o.Dir, a.host, now)
			if err != nil {
				return nil, fmt.Errorf("cannot create a certificate for %s in --data-dir: %w", a.host, err)
			}
			c.SelfSigned[a.host] = certificate
			d.SSL.Certificates = append(d.SSL.Certificates, map[string]string{"cert_file": certificate, "key_file": key})
		}
	}
	c.Data, err = d.encode()
	return c, err
}

// addListeners adds a listener for each port, and returns the names of all but the main listener, by port.
func (d *document) addListeners(addresses []address) (map[int]string, error) {
	ports, names, main := map[int]listener{}, map[int]string{}, addresses[0].listener
	if slices.ContainsFunc(addresses, func(a address) bool { return a.isPublic() || a.SSL && a.Port == 443 }) {
		d.Server.HTTPPort, ports[80], names[80] = 80, listener{Port: 80}, model.PlainListenerName
	}
	for _, a := range addresses {
		if known, ok := ports[a.Port]; ok && known != a.listener {
			return nil, fmt.Errorf("--from: port %d cannot have two protocols or listen addresses", a.Port)
		}
		if ports[a.Port] = a.listener; a.SSL && (!main.SSL || a.Port == 443) { // port 80 redirects to the main listener
			main = a.listener
		}
	}
	d.Server.Host, d.Server.Port, d.SSL.Enabled = main.Host, main.Port, main.SSL
	for _, port := range slices.Sorted(maps.Keys(ports)) {
		if l := ports[port]; port != main.Port && names[port] == "" {
			l.Name = fmt.Sprint("port-", port)
			names[port], d.Server.Listeners = l.Name, append(d.Server.Listeners, l)
		}
	}
	return names, nil
}

// addDefaults makes pyservectl apply as careful as a reload, and makes a second route for a name pass the Host
// header and the path as other proxies do.
func (d *document) addDefaults(addresses []address) {
	d.Server.Rollout = map[string]string{"strategy": model.RolloutSafe}
	if slices.ContainsFunc(addresses, func(a address) bool { return a.host != "" }) {
		d.Server.Defaults = map[string]bool{"preserve_host": true, "strip_path": false}
	}
}

// addRoutes adds a route for each distinct address. Repeating an address adds backends to its route.
func (d *document) addRoutes(addresses []address, backends []string, listeners map[int]string) {
	routes := map[address]*route{}
	for i, a := range addresses {
		r := routes[a]
		if r == nil {
			r = &route{Path: "/", Hosts: strings.Fields(a.host), Listeners: strings.Fields(listeners[a.Port])}
			if named := a.host != ""; named != d.Server.Defaults["preserve_host"] {
				r.PreserveHost = &named
			}
			routes[a], d.Server.Routes = r, append(d.Server.Routes, r)
		}
		backend := backends[i]
		if port := strings.TrimPrefix(backend, ":"); port != "" && strings.Trim(port, "0123456789") == "" {
			backend = "127.0.0.1:" + port
		}
		r.Backends = append(r.Backends, backend)
	}
}

// encode returns the config file, if it is valid.
func (d *document) encode() ([]byte, error) {
	var b bytes.Buffer
	encoder := yaml.NewEncoder(&b)
	encoder.SetIndent(2)
	if err := cmp.Or(encoder.Encode(d), encoder.Close()); err != nil {
		return nil, err
	}
	_, problems := config.Parse(b.Bytes(), os.ReadFile)
	for _, p := range problems {
		if !p.Warning {
			return nil, fmt.Errorf("invalid --to or --email: %s", p.Message)
		}
	}
	return b.Bytes(), nil
}

// Fingerprint identifies the flags that generated a config, regardless of the data directory's
// path. It is stored, so the same flags must keep generating the same text.
func Fingerprint(data []byte) string {
	directory := regexp.MustCompile(`(?m)_file: .*/self-signed/`)
	return fmt.Sprintf("%x", sha256.Sum256(directory.ReplaceAll(data, nil)))
}
