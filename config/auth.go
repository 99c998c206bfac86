package config

import (
	"net/url"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/credentials"
	resourcev1 "github.com/pyserve/pyserve/proto/pyserve/resource/v1"
)

// authSettings is the auth section as written. Exactly one method must be set.
type authSettings struct {
	basic   option[*resourcev1.BasicAuth]
	forward option[*resourcev1.ForwardAuth]
	jwt     option[*resourcev1.JwtAuth]
	apiKey  option[*resourcev1.ApiKeyAuth]
}

var authSection = section[authSettings]{
	form: "a mapping such as {basic: {users_file: htpasswd}}",
	keys: []key[authSettings]{
		{name: "basic", form: "section", about: "HTTP basic authentication",
			read: func(r *reader, v value, s *authSettings) { take(&s.basic, v, r.basicAuth) }},
		{name: "forward", form: "section",
			about: "an external service authenticates each request, such as oauth2-proxy, Authelia or Authentik",
			read:  func(r *reader, v value, s *authSettings) { take(&s.forward, v, r.forwardAuth) }},
		{name: "jwt", form: "section", about: "clients send a JWT in `Authorization: Bearer`",
			read: func(r *reader, v value, s *authSettings) { take(&s.jwt, v, r.jwtAuth) }},
		{name: "api_key", form: "section", about: "clients send an API key",
			read: func(r *reader, v value, s *authSettings) { take(&s.apiKey, v, r.apiKeyAuth) }},
	},
}

// auth reads a route's authentication method.
func (r *reader) auth(v value) (*resourcev1.Auth, bool) {
	before := r.errorCount()
	var s authSettings
	if !authSection.read(r, v, &s) || r.errorCount() > before {
		return nil, false
	}
	var methods []*resourcev1.Auth
	if s.basic.isSet() {
		methods = append(methods, &resourcev1.Auth{Method: &resourcev1.Auth_Basic{Basic: s.basic.value}})
	}
	if s.forward.isSet() {
		methods = append(methods, &resourcev1.Auth{Method: &resourcev1.Auth_Forward{Forward: s.forward.value}})
	}
	if s.jwt.isSet() {
		methods = append(methods, &resourcev1.Auth{Method: &resourcev1.Auth_Jwt{Jwt: s.jwt.value}})
	}
	if s.apiKey.isSet() {
		methods = append(methods, &resourcev1.Auth{Method: &resourcev1.Auth_ApiKey{ApiKey: s.apiKey.value}})
	}
	if len(methods) != 1 {
		r.errorf(v, "has %d methods: write one of basic, forward, jwt and api_key, or auth: off", len(methods))
		return nil, false
	}
	return methods[0], true
}

// basicSettings is the basic section as written.
type basicSettings struct{ usersFile, realm option[string] }

var basicAuthSection = section[basicSettings]{
	form: "a mapping such as {users_file: htpasswd}",
	keys: []key[basicSettings]{
		{name: "users_file", form: "file name", about: "an htpasswd file, as created by `htpasswd -B`; required",
			read: func(r *reader, v value, s *basicSettings) { take(&s.usersFile, v, r.listFileName) }},
		{name: "realm", form: "text", about: "the realm that browsers may show in the login prompt",
			read: func(r *reader, v value, s *basicSettings) { take(&s.realm, v, r.realm) }},
	},
}

func (r *reader) basicAuth(v value) (*resourcev1.BasicAuth, bool) {
	before := r.errorCount()
	var s basicSettings
	if !basicAuthSection.read(r, v, &s) {
		return nil, false
	}
	if !s.usersFile.isSet() && r.errorCount() == before {
		r.errorf(v, "users_file is missing: write the name of an htpasswd file")
	}
	out := &resourcev1.BasicAuth{UsersFile: r.nodeFile(s.usersFile, "users", r.users), Realm: s.realm.value}
	return out, r.errorCount() == before
}

// users checks an htpasswd file.
func (r *reader) users(file option[string], data []byte) []byte {
	users, weak, wrong := credentials.ParseUsers(data)
	r.refuseLines(file, wrong)
	for _, warning := range weak {
		r.warnf(file.at, "%s, %s", quote(file.value), warning)
	}
	if wrong != nil {
		return nil
	}
	if users.Len() == 0 {
		r.errorf(file.at, "%s has no user: add one with htpasswd -B", quote(file.value))
	}
	return users.Text()
}

func (r *reader) realm(v value) (string, bool) {
	text, ok := r.text(v, "a text such as Staff")
	invalid := func(c rune) bool { return c < ' ' || c > '~' || c == '"' || c == '\\' }
	if ok && (len(text) > 128 || strings.ContainsFunc(text, invalid)) {
		r.errorf(v, "%s is not a valid realm: write at most 128 letters, digits and spaces", quote(text))
		return "", false
	}
	return text, ok
}

// apiKeySettings is the api_key section as written.
type apiKeySettings struct{ header, query, keysFile option[string] }

const defaultKeyHeader = "X-API-Key"

var apiKeySection = section[apiKeySettings]{
	form: "a mapping such as {header: X-API-Key, keys_file: keys}",
	keys: []key[apiKeySettings]{
		{name: "header", form: "header name, or empty", initial: defaultKeyHeader, about: "the header that carries the key",
			read: func(r *reader, v value, s *apiKeySettings) {
				take(&s.header, v, func(v value) (string, bool) { return r.nameOrNone(v, defaultKeyHeader) })
			}},
		{name: "query", form: "parameter name",
			about: "a query parameter that can carry the key instead; it is redacted in the access log, " +
				"but browsers and other servers may record URLs",
			read: func(r *reader, v value, s *apiKeySettings) {
				take(&s.query, v, func(v value) (string, bool) { return r.nameOrNone(v, "api_key") })
			}},
		{name: "keys_file", form: "file name", about: "one `NAME:KEY` line per key; nodes receive only key hashes; required",
			read: func(r *reader, v value, s *apiKeySettings) { take(&s.keysFile, v, r.listFileName) }},
	},
}

// nameOrNone reads a name that can be empty.
func (r *reader) nameOrNone(v value, example string) (string, bool) {
	if v.node.Value == "" && v.node.Tag == stringTag {
		return "", true
	}
	return r.token(v, "a name such as "+example)
}

func (r *reader) apiKeyAuth(v value) (*resourcev1.ApiKeyAuth, bool) {
	before := r.errorCount()
	var s apiKeySettings
	if !apiKeySection.read(r, v, &s) {
		return nil, false
	}
	out := &resourcev1.ApiKeyAuth{
		Header: s.header.or(defaultKeyHeader), Query: s.query.value, KeysFile: r.nodeFile(s.keysFile, "API keys", r.apiKeys),
	}
	switch {
	case r.errorCount() > before:
	case !s.keysFile.isSet():
		r.errorf(v, "keys_file is missing: write the name of a file with a line NAME:KEY for each key")
	case out.Header == "" && out.Query == "":
		r.errorf(v, "header and query are both empty: set at least one")
	}
	return out, r.errorCount() == before
}

// apiKeys validates an API key file and replaces the keys with their hashes.
func (r *reader) apiKeys(file option[string], data []byte) []byte {
	keys, warnings, wrong := credentials.ParseAPIKeys(data)
	r.refuseLines(file, wrong)
	for _, warning := range warnings {
		r.warnf(file.at, "%s, %s", quote(file.value), warning)
	}
	if wrong != nil {
		return nil
	}
	if keys.Len() == 0 {
		r.errorf(file.at, "%s has no key: write a line NAME:KEY for each one", quote(file.value))
	}
	return keys.Text()
}

var forwardAuthSection = section[resourcev1.ForwardAuth]{
	form: `a mapping such as {url: "http://127.0.0.1:4180/"}`,
	keys: []key[resourcev1.ForwardAuth]{
		{name: "url", form: "URL",
			about: "the service's verification URL; a non-2xx response is relayed to the client " +
				"with its headers and body; required",
			read: func(r *reader, v value, s *resourcev1.ForwardAuth) { s.Url, _ = r.webURL(v) }},
		{name: "response_headers", form: "list of headers", initial: "[]",
			about: "headers to copy from the service's response to the backend request, such as the user name; " +
				"client headers with these names are removed",
			read: func(r *reader, v value, s *resourcev1.ForwardAuth) { s.ResponseHeaders = r.identityFields(v) }},
		{name: "request_headers", form: "list of headers", initial: "[]",
			about: "the only client headers to send to the service; if empty, most headers are sent",
			read: func(r *reader, v value, s *resourcev1.ForwardAuth) {
				r.list(r.words(v), "a list such as [Cookie, Authorization]", func(item value) {
					if name, ok := r.token(item, "a name such as Cookie"); ok {
						r.checkServiceHeader(item, name)
						s.RequestHeaders = append(s.RequestHeaders, name)
					}
				})
				slices.Sort(s.RequestHeaders)
			}},
	},
}

var (
	// unsentServiceHeaders never reach an authentication service, because they describe the client's connection or body.
	unsentServiceHeaders = strings.Fields(`connection content-length expect host http2-settings keep-alive proxy-authenticate
		proxy-authentication-info proxy-connection te trailer transfer-encoding upgrade`)
	// proxyServiceHeaders always reach an authentication service, with the proxy's value.
	proxyServiceHeaders = strings.Fields(`x-forwarded-for x-forwarded-host x-forwarded-method x-forwarded-proto x-forwarded-uri
		x-original-method x-original-uri x-original-url x-real-ip x-request-id`)
)

// checkServiceHeader warns about a name in forward.request_headers that nodes do not send.
func (r *reader) checkServiceHeader(v value, name string) {
	folded := foldHeaderName(name)
	switch {
	case folded == "host":
		r.warnf(v, "%s is never sent to the service, which receives X-Forwarded-Host instead: delete it", name)
	case slices.Contains(unsentServiceHeaders, folded):
		r.warnf(v, "%s describes the client's connection or body and is never sent to the service: delete it", name)
	case slices.Contains(proxyServiceHeaders, folded), folded == "proxy-authorization":
		if strings.Contains(name, "_") {
			r.warnf(v, "%s is never sent to the service: write it with hyphens", name)
		}
	case folded == "forwarded", strings.HasPrefix(folded, "x-forwarded-"):
		r.trustedHeaders = append(r.trustedHeaders, v.where())
	}
}

// warnUntrustedHeaders warns about names in forward.request_headers that require trusted proxies, if there are none.
func (r *reader) warnUntrustedHeaders(trustedProxies int) {
	if trustedProxies > 0 {
		return
	}
	for _, at := range r.trustedHeaders {
		r.warnf(at, "this header is sent to the service only if it comes from a trusted proxy: write server.trusted_proxies")
	}
}

// foldHeaderName maps header names that CGI and WSGI applications cannot distinguish to the same string.
func foldHeaderName(name string) string { return strings.ReplaceAll(strings.ToLower(name), "_", "-") }

func (r *reader) forwardAuth(v value) (*resourcev1.ForwardAuth, bool) {
	before := r.errorCount()
	out := &resourcev1.ForwardAuth{}
	if !forwardAuthSection.read(r, v, out) {
		return nil, false
	}
	if out.Url == "" && r.errorCount() == before {
		r.errorf(v, "url is missing: write the service's verification URL, such as http://127.0.0.1:4180/")
	}
	return out, r.errorCount() == before
}

// webURL reads the URL of a server that nodes send requests to.
func (r *reader) webURL(v value) (string, bool) {
	text, ok := r.text(v, "a URL such as http://127.0.0.1:4180/")
	if !ok {
		return "", false
	}
	u, err := url.Parse(text)
	if err != nil || u.Hostname() == "" || u.Scheme != "https" && u.Scheme != "http" || u.Fragment != "" || u.User != nil {
		r.errorf(v, "%s is not an absolute HTTP URL: write a URL such as http://127.0.0.1:4180/", quote(text))
		return "", false
	}
	return text, true
}

// identityFields reads the names of identity headers for the backend, and sorts them because order is irrelevant.
func (r *reader) identityFields(v value) (names []string) {
	r.list(r.words(v), "a list such as [X-User]", func(item value) {
		if name, ok := r.identityField(item); ok && !slices.Contains(names, name) {
			r.refuseSameField(item, name, names)
			names = append(names, name)
		}
	})
	slices.Sort(names)
	return names
}

// refuseSameField rejects a name that collides with another name in CGI and WSGI. Nodes would send only one of the two.
func (r *reader) refuseSameField(v value, name string, others []string) {
	i := slices.IndexFunc(others, func(other string) bool { return foldHeaderName(other) == foldHeaderName(name) })
	if i >= 0 {
		r.refusef(v, "%s and %s are the same header for CGI and WSGI applications: write one of them", others[i], name)
	}
}

func (r *reader) identityField(v value) (string, bool) {
	name, ok := r.token(v, "a name such as X-User")
	if !ok {
		return "", false
	}
	lower := foldHeaderName(name)
	why := fixedFields[lower]
	if why == "" {
		why = requestFields[lower]
	}
	if why == "" && slices.Contains(replacedFields, lower) {
		why = "is set by the proxy"
	}
	if why != "" {
		r.errorf(v, "%s %s: write another name", name, why)
		return "", false
	}
	return name, true
}
