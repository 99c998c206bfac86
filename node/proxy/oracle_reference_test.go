package proxy_test

import (
	"context"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"net/textproto"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// referenceProxy implements the node's documented behavior with httputil.ReverseProxy, Rewrite and
// ModifyResponse. It shares no code with this package, http1 or route, so that a mistake in one
// implementation shows as a difference.
type referenceProxy struct {
	address string
	backend string // host:port
	trusted bool   // the clients are trusted proxies
}

// referenceRoute is a prefix route of the reference proxy.
type referenceRoute struct {
	prefix             string // "" for "/"
	strip, preserve    bool
	patient, impatient *httputil.ReverseProxy
}

// newReferenceProxy starts a reference proxy with the routes of newOracle.
func newReferenceProxy(t testing.TB, backend string, trusted bool) *referenceProxy {
	t.Helper()
	w := &referenceProxy{backend: backend, trusted: trusted}
	// For Expect: 100-continue, patient waits for the backend's 100 response. impatient is for backends that send none.
	patient := &http.Transport{DisableCompression: true, MaxIdleConnsPerHost: 100, ExpectContinueTimeout: time.Minute}
	impatient := &http.Transport{DisableCompression: true, MaxIdleConnsPerHost: 100, ExpectContinueTimeout: time.Millisecond}
	var routes []*referenceRoute
	for _, r := range []*referenceRoute{{prefix: "/keep", preserve: true}, {prefix: "/api", strip: true}, {strip: true}} {
		r.patient, r.impatient = w.proxy(r, patient), w.proxy(r, impatient)
		routes = append(routes, r)
	}
	s := &http.Server{
		Handler:  http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) { w.serve(rw, r, routes) }),
		ErrorLog: log.New(io.Discard, "", 0), Protocols: new(http.Protocols),
	}
	s.Protocols.SetHTTP1(true)
	s.Protocols.SetUnencryptedHTTP2(true)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	w.address = l.Addr().String()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		s.Serve(l)
	}()
	t.Cleanup(func() {
		s.Close()
		<-ended
		patient.CloseIdleConnections()
		impatient.CloseIdleConnections()
	})
	return w
}

func (w *referenceProxy) proxy(r *referenceRoute, transport *http.Transport) *httputil.ReverseProxy {
	return &httputil.ReverseProxy{
		Transport: transport, ErrorLog: log.New(io.Discard, "", 0),
		Rewrite:        func(pr *httputil.ProxyRequest) { w.rewrite(r, pr) },
		ModifyResponse: func(res *http.Response) error { w.public(res); return nil },
	}
}

func (w *referenceProxy) serve(rw http.ResponseWriter, in *http.Request, routes []*referenceRoute) {
	path, _, _ := normalTarget(in.RequestURI)
	if in.Trailer == nil && in.ContentLength < 0 {
		in.Trailer = make(http.Header) // otherwise unannounced trailers would be lost, see rewrite
	}
	for _, r := range routes {
		if path == r.prefix || strings.HasPrefix(path, r.prefix+"/") {
			if in.Header.Get("X-Silent") != "" {
				r.impatient.ServeHTTP(rw, in)
			} else {
				r.patient.ServeHTTP(rw, in)
			}
			return
		}
	}
	rw.WriteHeader(http.StatusNotFound)
}

// normalTarget returns the path normalized as in RFC 3986 section 6.2.2. The path is empty if it leads above the root.
func normalTarget(target string) (path, query string, hasQuery bool) {
	if !strings.HasPrefix(target, "/") {
		_, target, _ = strings.Cut(target, "//")
		target = strings.TrimLeft(target, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789.:-[]")
	}
	target, query, hasQuery = strings.Cut(target, "?")
	if target == "" {
		target = "/"
	}
	segments := strings.Split(target, "/")[1:]
	var kept []string
	for i, segment := range segments {
		segment = normalSegment(segment)
		last := i == len(segments)-1
		switch segment {
		case "..":
			if len(kept) == 0 {
				return "", query, hasQuery
			}
			kept = kept[:len(kept)-1]
		case ".":
		default:
			kept = append(kept, segment)
			continue
		}
		if last {
			kept = append(kept, "")
		}
	}
	return "/" + strings.Join(kept, "/"), query, hasQuery
}

// normalSegment returns a path segment with only the necessary percent-encoding.
func normalSegment(segment string) string {
	const unreserved = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-._~"
	var out strings.Builder
	for i := 0; i < len(segment); i++ {
		c := segment[i]
		switch {
		case c == '%':
			n, _ := strconv.ParseUint(segment[i+1:i+3], 16, 8)
			if strings.IndexByte(unreserved, byte(n)) >= 0 {
				out.WriteByte(byte(n))
			} else {
				out.WriteString(strings.ToUpper(segment[i : i+3]))
			}
			i += 2
		case strings.IndexByte(unreserved+"!$&'()*+,;=:@", c) >= 0:
			out.WriteByte(c)
		default:
			out.WriteString("%" + strings.ToUpper(strconv.FormatUint(uint64(c)+0x100, 16)[1:]))
		}
	}
	return out.String()
}

// rewrite creates the request to the backend. It also reverts changes by ReverseProxy that the node does not make.
func (w *referenceProxy) rewrite(r *referenceRoute, pr *httputil.ProxyRequest) {
	in, out := pr.In, pr.Out
	path, query, hasQuery := normalTarget(in.RequestURI)
	if r.strip {
		path = strings.TrimPrefix(path, r.prefix)
	}
	if path == "" {
		path = "/"
	}
	out.URL = &url.URL{Scheme: "http", Host: w.backend, RawPath: path, RawQuery: query, ForceQuery: hasQuery}
	out.URL.Path, _ = url.PathUnescape(path)
	out.Host = ""
	if r.preserve {
		out.Host = in.Host
	}
	out.Trailer = in.Trailer // the server fills this map when it reads the trailers
	w.endToEnd(in, out)
	public := w.origin(in, out)
	if r.strip && r.prefix != "" {
		public.prefix = r.prefix
		if w.trusted && !connectionOptions(in.Header)["X-Forwarded-Prefix"] {
			public.prefix = strings.Join(in.Header["X-Forwarded-Prefix"], "") + r.prefix
		}
		out.Header["X-Forwarded-Prefix"] = []string{public.prefix}
	}
	public.host = w.backend
	if r.preserve {
		public.host = in.Host
	}
	if r.strip {
		public.stripped = r.prefix
	}
	pr.Out = out.WithContext(context.WithValue(out.Context(), publicKey{}, public))
}

// endToEnd removes the headers that the node does not forward.
func (w *referenceProxy) endToEnd(in, out *http.Request) {
	named := connectionOptions(in.Header)
	out.Header.Del("Forwarded")
	if w.believesForwarded(in) {
		out.Header["Forwarded"] = in.Header["Forwarded"]
	}
	out.Header.Del("Http2-Settings")
	out.Header.Del("Proxy-Authentication-Info")
	for name := range out.Header {
		hyphened := textproto.CanonicalMIMEHeaderKey(strings.ReplaceAll(name, "_", "-"))
		if hyphened != name && isManaged(hyphened) || strings.HasPrefix(name, "X-Forwarded-") && !w.trusted {
			out.Header.Del(name)
			delete(out.Header, name)
		}
	}
	if n, err := strconv.Atoi(out.Header.Get("Max-Forwards")); err == nil && (in.Method == "OPTIONS" || in.Method == "TRACE") {
		out.Header.Set("Max-Forwards", strconv.Itoa(n-1)) // RFC 9110 section 7.6.2
	}
	var options []string
	if in.ProtoMinor == 0 && in.ProtoMajor == 1 { // RFC 9110 section 7.8 and 10.1.4
		out.Header.Del("Upgrade")
		out.Header.Del("Te")
	}
	if out.Header.Get("Upgrade") != "" && named["Upgrade"] {
		options = append(options, "Upgrade")
	}
	if out.Header.Get("Te") != "" {
		options = append(options, "TE")
	}
	if out.Header.Del("Connection"); options != nil {
		out.Header.Set("Connection", strings.Join(options, ", "))
	}
}

// believesForwarded reports whether the Forwarded header is used. It supports only the generator's form:
// "for=" and an address.
func (w *referenceProxy) believesForwarded(in *http.Request) bool {
	h := in.Header
	return w.trusted && h["Forwarded"] != nil && !connectionOptions(h)["Forwarded"] &&
		h["X-Forwarded-For"] == nil && h["X-Forwarded-Proto"] == nil && h["X-Forwarded-Host"] == nil
}

// isManaged reports whether the proxy sets or checks the header itself. Variants of such a name with "_" are
// removed.
func isManaged(name string) bool {
	return strings.HasPrefix(name, "X-Forwarded-") || slices.Contains([]string{
		"X-Real-Ip", "X-Request-Id", "Content-Length", "Transfer-Encoding", "User-Agent",
	}, name)
}

// connectionOptions returns the options of all Connection headers.
func connectionOptions(h http.Header) map[string]bool {
	named := make(map[string]bool)
	for _, value := range h["Connection"] {
		for option := range strings.SplitSeq(value, ",") {
			named[textproto.CanonicalMIMEHeaderKey(strings.TrimSpace(option))] = true
		}
	}
	return named
}

// publicName holds the request data that is needed to rewrite URLs in the response.
type publicName struct{ scheme, authority, host, stripped, prefix string }

type publicKey struct{}

// origin sets the headers that describe the client and the original request.
func (w *referenceProxy) origin(in, out *http.Request) publicName {
	peer, _, _ := net.SplitHostPort(in.RemoteAddr)
	said := func(name string) []string {
		if !w.trusted || connectionOptions(in.Header)[name] {
			return nil
		}
		return in.Header[name]
	}
	first := func(name, otherwise string) string {
		if values := said(name); len(values) > 0 {
			value, _, _ := strings.Cut(values[0], ",")
			if value = strings.TrimSpace(value); value != "" {
				return value
			}
		}
		return otherwise
	}
	chain := slices.DeleteFunc(slices.Clone(said("X-Forwarded-For")), func(s string) bool { return s == "" })
	if w.believesForwarded(in) {
		for _, element := range in.Header["Forwarded"] {
			chain = append(chain, strings.TrimPrefix(element, "for="))
		}
	}
	out.Header["X-Forwarded-For"] = []string{strings.Join(append(slices.Clone(chain), peer), ", ")}
	p := publicName{scheme: first("X-Forwarded-Proto", "http"), authority: first("X-Forwarded-Host", in.Host)}
	out.Header["X-Forwarded-Proto"] = []string{p.scheme}
	if p.authority != "" {
		out.Header["X-Forwarded-Host"] = []string{p.authority}
	}
	out.Header["X-Real-Ip"] = []string{nearestUntrusted(chain, peer)}
	id := generatedID
	if sent := said("X-Request-Id"); len(sent) > 0 && sent[0] != "" &&
		strings.Trim(sent[0], "abcdefghijklmnopqrstuvwxyz0123456789-") == "" {
		id = sent[0]
	}
	out.Header["X-Request-Id"] = []string{id}
	version := strconv.Itoa(in.ProtoMajor) + "." + strconv.Itoa(in.ProtoMinor)
	out.Header["Via"] = append(out.Header["Via"], version+" pyserve")
	return p
}

// generatedID is the placeholder for a request ID that the proxy generates.
const generatedID = "0123456789abcdef0123456789abcdef"

// nearestUntrusted returns the nearest address that is not a loopback address. Both proxies trust only
// loopback addresses.
func nearestUntrusted(chain []string, peer string) string {
	nearest := netip.MustParseAddr(peer)
	entries := strings.Split(strings.Join(chain, ","), ",")
	for _, entry := range slices.Backward(entries) {
		at, err := netip.ParseAddr(strings.TrimSpace(entry))
		if err != nil {
			break
		}
		if nearest = at; !at.IsLoopback() {
			break
		}
	}
	return nearest.String()
}

// public rewrites response URLs that point to the backend, so that they point to the proxy.
func (w *referenceProxy) public(res *http.Response) {
	res.Header.Del("Http2-Settings")
	res.Header.Del("Proxy-Authentication-Info")
	p := res.Request.Context().Value(publicKey{}).(publicName)
	for _, name := range []string{"Location", "Content-Location"} {
		for i, ref := range res.Header[name] {
			res.Header[name][i] = w.publicReference(p, ref)
		}
	}
}

func (w *referenceProxy) publicReference(p publicName, ref string) string {
	u, err := url.Parse(ref)
	switch {
	case err != nil, u.Opaque != "":
		return ref
	case u.Host == "" && u.Scheme == "" && strings.HasPrefix(ref, "/") && !strings.HasPrefix(ref, "//"):
		return p.public(ref)
	case u.Host == "", u.User != nil,
		u.Scheme != "" && u.Scheme != "http" && (u.Scheme != "https" || p.scheme != "https" || u.Port() == ""):
		return ref
	case !sameAuthority(u.Host, w.backend) && !sameAuthority(u.Host, p.host):
		return ref
	}
	_, rest, _ := strings.Cut(ref, "//")
	rest = p.public(rest[len(u.Host):])
	switch {
	case p.authority == "" && !strings.HasPrefix(rest, "/"):
		return "/" + rest
	case p.authority == "":
		return rest
	case u.Scheme == "":
		return "//" + p.authority + rest
	}
	return p.scheme + "://" + p.authority + rest
}

// public adds the stripped prefix, unless the path already has it.
func (p publicName) public(rest string) string {
	path, _, _ := strings.Cut(rest, "#")
	path, _, _ = normalTarget(path)
	for _, prefix := range []string{p.stripped, p.prefix} {
		if path == prefix || strings.HasPrefix(path, prefix+"/") {
			return rest
		}
	}
	return p.stripped + rest
}

// sameAuthority reports whether two authorities of http URLs are equal. The default port is 80.
func sameAuthority(a, b string) bool {
	ported := func(s string) string {
		if u := (&url.URL{Host: s}); u.Port() == "" {
			s = u.Hostname() + ":80"
		}
		return strings.ToLower(s)
	}
	return b != "" && ported(a) == ported(b)
}
