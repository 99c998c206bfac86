package model

import (
	"fmt"
	"net/http"
	"slices"
)

// File is a config file of another proxy, or a file that it includes.
type File struct {
	Name string
	Text string
}

// Included returns the files that match an include directive, in order. The pattern may contain wildcards. It
// is not an error if no file matches.
type Included func(pattern string) ([]File, error)

// Position locates a directive. End is the last line of its block, or 0.
type Position struct {
	File      string
	Line, End int
}

// Finding is a line that was not converted exactly.
type Finding struct {
	File    string
	Line    int
	Message string
}

// String returns "FILE:LINE: message".
func (f Finding) String() string { return fmt.Sprintf("%s:%d: %s", f.File, f.Line, f.Message) }

// Config describes the behavior of another proxy. The zero value is ready to use.
type Config struct {
	Rules []Rule
	// Decodes is set if the source proxy decodes the path or merges slashes before matching.
	Decodes        bool
	TrustedProxies []string
	SSL            SSL
	// Settings is the number of directives in the source.
	Settings int
	// Notes are advice. Unlike findings, they do not make the conversion inexact.
	Notes []string

	sockets  map[Socket]SocketOptions
	tcp      []*tcpPort
	findings []Finding
	listed   map[Finding]bool
}

// Rule is one step of the evaluation. At most one of Do, With and Block is set.
type Rule struct {
	// At is the rule's source position. Findings within its line range become comments above the route generated
	// for Do.
	At    Position
	Name  string // "HOST PATH", from which the routes generated for Do are named; optional
	When  *Cond  // nil always holds
	Do    *Action
	With  *Options
	Block []Rule
}

// Action is the outcome of a request. Exactly one of Backends, Files, Redirect and Respond is set.
type Action struct {
	Backends []Backend
	Files    *Files
	Redirect *Redirect
	Respond  *Respond
	Options
}

// Backend is an item of a route's backends. Host can be "unix:PATH".
type Backend struct {
	Host   string `yaml:"host"`
	Port   int    `yaml:"port,omitempty"`
	SSL    bool   `yaml:"ssl,omitempty"`
	Weight *int   `yaml:"weight,omitempty"`
	Backup bool   `yaml:"backup,omitempty"`
}

// Redirect is a route's redirect section. As in a PyServe config, the request's query is appended unless To
// contains "?" or "{query}".
type Redirect struct {
	To     Template
	Status int
	// Groups is the path pattern that {1} to {9} in To refer to. It must also be a condition of the rule.
	Groups *Pattern `json:"-"`
}

// Respond is a fixed response.
type Respond struct {
	Status      int
	Body        Template
	ContentType string
}

// Status returns an action that responds with a status and no body. For features that need a web server behind
// the route, such as PHP, use 501: it is the only error status that does not count as an access denial.
func Status(status int) *Action { return &Action{Respond: &Respond{Status: status}} }

func (a *Action) status() int {
	if a.Respond == nil {
		return 0
	}
	return a.Respond.Status
}

func (a *Action) refuses() bool { return a.status() >= 400 && a.status() != http.StatusNotImplemented }

// Listf records a finding for a source line. Duplicates are ignored.
func (c *Config) Listf(at Position, format string, args ...any) {
	c.list(findingf(at, format, args...))
}

func findingf(at Position, format string, args ...any) *Finding {
	return &Finding{at.File, at.Line, fmt.Sprintf(format, args...)}
}

func (c *Config) list(f *Finding) {
	if c.listed == nil {
		c.listed = make(map[Finding]bool)
	}
	if !c.listed[*f] {
		c.listed[*f] = true
		c.findings = append(c.findings, *f)
	}
}

// Unknown records a finding and returns a condition that may or may not hold.
func (c *Config) Unknown(at Position, format string, args ...any) *Cond {
	f := findingf(at, format, args...)
	c.list(f)
	return &Cond{op: opUnknown, why: f}
}

// UnknownURL is like Unknown but for a condition on only the host or path. A redirect that depends on it
// cannot be a login check, so it is skipped instead of becoming a 403.
func (c *Config) UnknownURL(at Position, format string, args ...any) *Cond {
	u := c.Unknown(at, format, args...)
	u.onURL = true
	return u
}

// Close records a finding and returns a fail-closed rule, which responds with 403 to all requests that reach it.
func (c *Config) Close(at Position, format string, args ...any) Rule {
	return Rule{At: at, When: c.Unknown(at, format, args...), Do: Status(http.StatusForbidden)}
}

// SSL is the ssl section. Emit enables it if the main listener uses TLS.
type SSL struct {
	Certificates []Certificate // the first is the default
	MinVersion   string
	ClientAuth   Map
	ACME         Map // non-nil to enable ACME
	// Hosts are the public names that the certificates serve. A comment offers them for ssl.acme.
	Hosts []string
}

// Certificate names the files of a certificate.
type Certificate struct {
	CertFile string `yaml:"cert_file"`
	KeyFile  string `yaml:"key_file"`
}

// AddCertificate adds a certificate unless it is already present.
func (s *SSL) AddCertificate(certFile, keyFile string) {
	if c := (Certificate{certFile, keyFile}); !slices.Contains(s.Certificates, c) {
		s.Certificates = append(s.Certificates, c)
	}
}
