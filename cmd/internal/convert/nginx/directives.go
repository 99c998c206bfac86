package nginx

import (
	"strings"

	"github.com/pyserve/pyserve/cmd/internal/convert/model"
)

// converted lists the directives that this package handles.
const converted = `stream
	http server location upstream listen server_name proxy_pass grpc_pass return rewrite if set break try_files
	internal limit_except proxy_set_header grpc_set_header add_header proxy_hide_header proxy_redirect default_type
	proxy_connect_timeout proxy_read_timeout proxy_send_timeout grpc_connect_timeout grpc_read_timeout grpc_send_timeout
	client_max_body_size gzip auth_basic auth_basic_user_file auth_request allow deny satisfy limit_req limit_req_zone
	ssl ssl_certificate ssl_certificate_key ssl_client_certificate ssl_verify_client ssl_protocols ssl_reject_handshake
	set_real_ip_from real_ip_header proxy_pass_request_headers proxy_pass_request_body root alias expires
	proxy_ssl_verify proxy_ssl_trusted_certificate proxy_ssl_certificate proxy_ssl_certificate_key proxy_ssl_name ` + applications

// applications lists the content handlers that need a web server behind the route.
const applications = "fastcgi_pass uwsgi_pass scgi_pass memcached_pass stub_status empty_gif"

// ignored lists the directives that configure nginx's processes, buffers, logs and files, or that define
// variables, which are reported where they are used. A trailing * is a wildcard.
const ignored = `user worker_* pid error_log events daemon master_process load_module pcre_jit timer_resolution thread_pool env
	lock_file sendfile* tcp_* aio* directio* output_buffers postpone_output keepalive_* send_timeout reset_timedout_connection
	lingering_* types* server_names_hash_* variables_hash_* map* geo split_clients valid_referers server_tokens charset*
	source_charset access_log log_* open_* client_body_* client_header_* large_client_header_buffers resolver*
	port_in_redirect absolute_redirect underscores_in_headers ignore_invalid_headers connection_pool_size request_pool_size
	recursive_error_pages http2* http3* quic_* ssl_session_* ssl_prefer_server_ciphers ssl_ciphers ssl_dhparam ssl_ecdh_curve
	ssl_stapling* ssl_trusted_certificate ssl_buffer_size ssl_early_data ssl_verify_depth proxy_http_version
	proxy_buffer* proxy_busy_buffers_size proxy_temp_* proxy_max_temp_file_size proxy_request_buffering proxy_headers_hash_*
	proxy_next_upstream* proxy_socket_keepalive proxy_ignore_* proxy_cache_* proxy_no_cache proxy_ssl_server_name
	proxy_ssl_session_reuse proxy_ssl_protocols proxy_ssl_ciphers proxy_ssl_verify_depth proxy_pass_header grpc_buffer_size
	gzip_* brotli_* index autoindex* disable_symlinks real_ip_recursive limit_req_* limit_conn_* rewrite_log
	uninitialized_variable_warn msie_* chunked_transfer_encoding etag if_modified_since fastcgi_* uwsgi_* scgi_*
	auth_request_set sub_filter_* grpc_next_upstream* grpc_socket_keepalive proxy_force_ranges max_ranges read_ahead
	send_lowat geoip*`

// advice holds hints for unconverted directives that cannot affect access or routing.
var advice = map[string]string{
	"proxy_cache":             "use cache, with default_ttl for proxy_cache_valid and key for proxy_cache_key",
	"error_page":              "use error_pages",
	"proxy_intercept_errors":  "use error_pages with backend: true",
	"proxy_cookie_path":       "cookie paths are rewritten automatically; for other changes use response_headers.replace",
	"proxy_cookie_domain":     "use response_headers.replace",
	"proxy_cookie_flags":      "use response_headers.replace",
	"proxy_bind":              "setting the source address is not supported",
	"more_set_headers":        "use response_headers",
	"more_clear_headers":      "use response_headers",
	"limit_conn":              "use circuit_breaker or rate_limit",
	"limit_rate":              "bandwidth limiting is not supported",
	"limit_rate_after":        "bandwidth limiting is not supported",
	"mirror":                  "use mirror",
	"sub_filter":              "body rewriting is not supported",
	"brotli":                  "use compression",
	"server_name_in_redirect": "redirects use the request's Host header",
	"ssl_conf_command":        "OpenSSL commands are not supported",
	"mail":                    "mail proxying is not supported: use server.tcp",
}

func isIgnored(name string) bool {
	for item := range strings.FieldsSeq(ignored) {
		if prefix, wild := strings.CutSuffix(item, "*"); name == item || wild && strings.HasPrefix(name, prefix) {
			return true
		}
	}
	return false
}

// unsupported reports the directives of a block that are not converted. If such a directive may affect access
// control or routing, it returns rules that make the block fail closed.
func (c *converter) unsupported(block []*directive) (rules []model.Rule) {
	for _, d := range block {
		switch {
		case model.OneOf(d.Name, converted) || isIgnored(d.Name):
		case d.Name == "merge_slashes":
			if d.Arg(0) == "off" {
				c.Listf(d.Position, "%s: nodes still deny //path if /path is restricted", d)
			}
		case advice[d.Name] != "":
			if d.Arg(0) != "off" {
				c.Listf(d.Position, "%s: %s", d, advice[d.Name])
			}
		case d.Name == "include":
			rules = append(rules, c.Close(d.Position, "%s: cannot read the file, which may contain access rules", d))
		case d.Arg(0) == "off":
			c.Listf(d.Position, "%s: unsupported directive", d)
		default: // omit the arguments, which may be secrets
			rules = append(rules, c.Close(d.Position, "%s: unsupported directive that may affect access or routing", d.Name))
		}
	}
	return rules
}

// scope is a block linked to its enclosing blocks.
type scope struct {
	outer *scope
	block []*directive
	found map[string][]*directive // cache for own; a server can have thousands of locations
}

func (s *scope) inner(d *directive) *scope { return &scope{outer: s, block: d.Block} }

// own returns the block's directives with one of the space-separated names.
func (s *scope) own(names string) []*directive {
	found, ok := s.found[names]
	if !ok {
		for _, d := range s.block {
			if model.OneOf(d.Name, names) {
				found = append(found, d)
			}
		}
		if s.found == nil {
			s.found = map[string][]*directive{}
		}
		s.found[names] = found
	}
	return found
}

// all returns the directives with one of the space-separated names from the innermost enclosing block that has
// any. In nginx, a block's directives replace the inherited directives instead of adding to them.
func (s *scope) all(names string) []*directive {
	for ; s != nil; s = s.outer {
		if found := s.own(names); found != nil {
			return found
		}
	}
	return nil
}

func first(all []*directive) *directive {
	if all == nil {
		return nil
	}
	return all[0]
}

// find returns the effective directive, or nil.
func (s *scope) find(names string) *directive { return first(s.all(names)) }

// value returns the first argument of the effective directive, or "".
func (s *scope) value(names string) string {
	if d := s.find(names); d != nil {
		return d.Arg(0)
	}
	return ""
}
