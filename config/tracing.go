package config

import (
	"cmp"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"gopkg.in/yaml.v3"

	"github.com/pyserve/pyserve/config/model"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

const (
	protocolGRPC = "grpc"
	protocolHTTP = "http"

	// OTLP defaults.
	portOTLPGRPC = "4317"
	portOTLPHTTP = "4318"
	pathOTLP     = "/v1/traces"
)

// tracingSettings is the server.tracing section as written.
type tracingSettings struct {
	endpoint       option[*url.URL]
	protocol       option[string]
	headers        option[[]*resourcev1.Field]
	caFile         option[string]
	percent        option[float64]
	continueTraces option[bool]
	service        option[string]
}

var tracingSection = section[tracingSettings]{
	form: `a mapping such as {endpoint: "http://10.0.0.5:4317"}`,
	keys: []key[tracingSettings]{
		{name: "endpoint", form: "URL",
			about: "the OpenTelemetry collector; `https` enables TLS. " +
				"The default port is 4317 for `grpc`, 4318 for `http`, and 443 with TLS; required",
			read: func(r *reader, v value, s *tracingSettings) { take(&s.endpoint, v, r.collectorURL) }},
		{name: "protocol", form: "grpc or http", initial: protocolGRPC,
			about: "OTLP over gRPC or HTTP; with `http`, `/v1/traces` is appended to the URL",
			read: func(r *reader, v value, s *tracingSettings) {
				take(&s.protocol, v, func(v value) (string, bool) { return r.choice(v, []string{protocolGRPC, protocolHTTP}) })
			}},
		{name: "headers", form: "mapping of names to values or `{file: NAME}`",
			about: "headers for the collector, such as an API key",
			read:  func(r *reader, v value, s *tracingSettings) { take(&s.headers, v, r.tracingHeaders) }},
		{name: "ca_file", form: "file name",
			about: "PEM file with the CAs that verify the collector's certificate; the default is the node's system CAs",
			read:  func(r *reader, v value, s *tracingSettings) { take(&s.caFile, v, r.fileName) }},
		{name: "percent", form: "number, 0 to 100", initial: "100",
			about: "the percentage of traces to sample; fractions such as 0.1 are allowed",
			read:  func(r *reader, v value, s *tracingSettings) { take(&s.percent, v, r.percentage) }},
		{name: "continue_traces", form: "true or false", initial: "true",
			about: "continue the traces and sampling decisions of `trusted_proxies`; " +
				"set false if such a proxy passes its clients' `traceparent` through",
			read: func(r *reader, v value, s *tracingSettings) { take(&s.continueTraces, v, r.boolean) }},
		{name: "service", form: "text", initial: model.DefaultTracingService, about: "the `service.name` of the spans",
			read: func(r *reader, v value, s *tracingSettings) {
				take(&s.service, v, func(v value) (string, bool) { return r.text(v, "a name such as edge") })
			}},
	},
}

// tracing reads server.tracing.
func (r *reader) tracing(v value) (*resourcev1.Tracing, bool) {
	before := r.errorCount()
	var s tracingSettings
	read := tracingSection.read(r, v, &s)
	var authorities []byte
	if s.caFile.isSet() { // even after errors, because a first pass may only collect file names
		authorities = r.authorities(s.caFile)
	}
	if !read || r.errorCount() != before {
		return nil, false
	}
	if !s.endpoint.isSet() {
		r.errorf(v, "endpoint is missing: write the address of the collector, such as http://10.0.0.5:4317")
		return nil, false
	}
	protocol := s.protocol.or(protocolGRPC)
	endpoint := r.endpoint(s.endpoint, protocol)
	if s.caFile.isSet() && endpoint.Scheme != "https" {
		r.errorf(s.caFile.at, "requires TLS: write https in endpoint, or delete ca_file")
	}
	return &resourcev1.Tracing{
		Endpoint: endpoint.String(), Protocol: protocol, Headers: s.headers.value, CaPem: authorities,
		Percent: s.percent.or(100), ContinueTraces: s.continueTraces.or(true), Service: cmp.Or(s.service.value, model.DefaultTracingService),
	}, r.errorCount() == before
}

func (r *reader) collectorURL(v value) (*url.URL, bool) {
	text, ok := r.text(v, "a URL such as http://10.0.0.5:4317")
	if !ok {
		return nil, false
	}
	u, err := url.Parse(text)
	switch {
	case err == nil && u.User != nil:
		r.errorf(v, "the URL exposes a password to anyone who can read the config: "+
			"use a header, such as {Authorization: {file: NAME}}")
	case err != nil || u.Hostname() == "" || u.Scheme != "https" && u.Scheme != "http" || u.RawQuery != "" || u.Fragment != "":
		r.errorf(v, "%s is not a valid collector URL: write a URL such as http://10.0.0.5:4317", quote(text))
	default:
		return u, true
	}
	return nil, false
}

// endpoint adds the default port and path to the collector's URL.
func (r *reader) endpoint(written option[*url.URL], protocol string) *url.URL {
	u, port, other, hint := *written.value, portOTLPGRPC, portOTLPHTTP, protocolHTTP
	if protocol == protocolHTTP {
		port, other, hint = other, port, protocolGRPC
		if u.Path = strings.TrimSuffix(u.Path, "/"); !strings.HasSuffix(u.Path, pathOTLP) {
			u.Path += pathOTLP
		}
	} else if u.Path = strings.TrimSuffix(u.Path, "/"); u.Path != "" {
		r.errorf(written.at, "the URL has a path, which gRPC does not use: delete it, or write protocol: http")
	}
	switch {
	case u.Port() == other:
		r.warnf(written.at, "port %s is the default for protocol: %s", other, hint)
	case u.Port() == "" && u.Scheme == "https":
		u.Host = net.JoinHostPort(u.Hostname(), "443")
	case u.Port() == "":
		u.Host = net.JoinHostPort(u.Hostname(), port)
	}
	return &u
}

// percentage reads a number from 0 to 100, which may have a fraction.
func (r *reader) percentage(v value) (float64, bool) {
	if r.recordsShape(v, func() shape { return shape{"type": "number", "minimum": 0, "maximum": 100} }) {
		return 0, false
	}
	n, err := strconv.ParseFloat(strings.TrimSuffix(v.node.Value, "%"), 64)
	if v.node.Kind != yaml.ScalarNode || err != nil || !(n >= 0 && n <= 100) {
		r.wrongValue(v, "write a number from 0 to 100, such as 0.5")
		return 0, false
	}
	return n, true
}

// tracingHeaders reads the headers, and sorts them because order is irrelevant.
func (r *reader) tracingHeaders(v value) ([]*resourcev1.Field, bool) {
	before := r.errorCount()
	if isNull(v.node) {
		return nil, true
	}
	if v.node.Kind != yaml.MappingNode {
		r.wrongValue(v, "write a mapping such as {Authorization: {file: collector-key}}")
		return nil, false
	}
	var out []*resourcev1.Field
	for name, node := range pairs(v.node) {
		item := v.at(name.Value, node)
		field := &resourcev1.Field{Name: strings.ToLower(name.Value)}
		switch {
		case !isFieldName(name.Value), strings.HasPrefix(field.Name, "grpc-"),
			slices.Contains([]string{"host", "content-type", "content-length", "connection", "te"}, field.Name):
			r.errorf(placeOf(name, item.step), "%s cannot be set here: write a header such as Authorization", quote(name.Value))
			continue
		case slices.ContainsFunc(out, func(f *resourcev1.Field) bool { return f.Name == field.Name }):
			r.errorf(placeOf(name, item.step), "is listed twice, in two spellings: keep one of them")
			continue
		}
		var ok bool
		if field.Value, ok = r.tracingHeader(item, name.Value); ok {
			out = append(out, field)
		}
	}
	slices.SortFunc(out, func(a, b *resourcev1.Field) int { return strings.Compare(a.Name, b.Name) })
	return out, r.errorCount() == before
}

func (r *reader) tracingHeader(v value, name string) (string, bool) {
	if isSecret(v) {
		text, ok := r.secretValue(v, name)
		if ok && !isFileMarker(text) {
			r.keepSecret(text)
		}
		return text, ok
	}
	text, ok := r.text(v, "a value, or {file: NAME}")
	switch {
	case !ok:
		return "", false
	case len(text) > longestFieldValue || strings.ContainsFunc(text, func(c rune) bool { return c < ' ' || c > '~' }):
		r.errorf(v, "invalid header value: write at most %d printable ASCII characters", longestFieldValue)
		return "", false
	case model.IsCredential(name, text):
		r.warnf(v, "everyone who can see the configuration can read this value: put it into a file, and write {file: NAME}")
	}
	return text, true
}

// eachTracingSecret calls yield for each header whose value comes from a file. named holds file names instead of values.
func eachTracingSecret(named, made *resourcev1.Tracing, yield func(text, file string)) {
	for _, header := range named.GetHeaders() {
		file, ok := strings.CutPrefix(header.Value, fileMarker)
		at := slices.IndexFunc(made.GetHeaders(), func(f *resourcev1.Field) bool { return f.Name == header.Name })
		if ok && at >= 0 {
			yield(made.Headers[at].Value, file)
		}
	}
}
