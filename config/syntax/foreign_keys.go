package syntax

import (
	"strings"

	"github.com/pyserve/pyserve/config/visible"
)

// foreignKeys maps the names of other proxies' config keys, and of misplaced keys, to their replacements. The
// names are normalized with [visible.Fold].
var foreignKeys = []struct{ write, names string }{
	{"path", "location prefix pathprefix context contextpath route from source urlpath matchpath uri url endpoint"},
	{"hosts", "domain domains servername servernames virtualhost virtualhosts vhost hostnames"},
	{"ssl", "https secure usetls scheme"},
	{"timeouts: {connect: 5s}", "connecttimeout dialtimeout proxyconnecttimeout connect"},
	{"timeouts: {response_header: 60s}", "readtimeout proxyreadtimeout responsetimeout responseheadertimeout responseheader"},
	{"timeouts: {idle: 60s}", "idletimeout idle"},
	{"timeouts: {websocket_idle: 1h}", "websockettimeout websocketidle"},
	{"timeouts: {request: 60s}", "requesttimeout proxytimeout"},
	{"max_body_bytes", "clientmaxbodysize maxbodysize bodylimit maxrequestbody maxrequestbodybytes maxbody"},
	{"request_headers: {set: {}}", "proxysetheader setheader setheaders headerup customrequestheaders requestheader"},
	{"response_headers: {set: {}}", "addheader addheaders headerdown customresponseheaders responseheader"},
	{"strip_path", "stripprefix stripuri trimprefix removeprefix"},
	{"preserve_host", "passhostheader proxypreservehost keephost"},
	{"load_balancing: {policy: round_robin}", "lb lbpolicy balance balancer algorithm strategy policy"},
	{"load_balancing: {panic_percent: 0}", "panicpercent"},
	{"sticky", "stickysession stickysessions sessionaffinity affinity"},
	{"health_check", "healthuri healthpath healthcheckpath check checks"},
	{"health_check: {interval: 5s}", "interval healthcheckinterval"},
	{"health_check: {unhealthy_threshold: 3}", "unhealthythreshold maxfails"},
	{"outlier_detection: {consecutive_failures: 5}", "consecutivefailures"},
	{"circuit_breaker: {max_connections: 100}", "maxconnections maxconns maxconn"},
	{"backends: [{host: 10.0.0.1, port: 8000, weight: 3}]", "weight"},
	{"rate_limit", "limitreq throttle ratelimiting"},
	{"rate_limit: {requests: 100, per: 1s, burst: 50}", "requests burst"},
	{"retries", "retry maxretries tries proxynextupstream attempts"},
	{"compression: true", compressionKeys},
	{"defaults: {compression: true}", compressionKeys + " compression"},
	{"server: {defaults: {compression: true}}", compressionKeys + " compression"},
	{"algorithms: [zstd, br, gzip]", "gzip br brotli zstd encodings"},
	{"rewrite_redirects", "proxyredirect"},
	{"redirect or respond", "return"},
	{"cert_file", "cert crt certificate sslcertificate fullchain certpath certificatefile"},
	{"key_file", "key privatekey certkey sslcertificatekey keypath certificatekey"},
	{"enabled", "enable active on"},
	{"expected_status", "status statuses statuscode expect expectstatus"},
	{"healthy_threshold", "rise passes healthpasses"},
	{"unhealthy_threshold", "fall fails maxfails healthfails"},
	{"reverse_proxy", "routes route proxies proxy rules upstreams backends services"},
	{"host and port", "listen bind address addr"},
	{"server: {reverse_proxy: []}", "routes proxies proxy rules upstreams backends locations"},
	{"server: {port: 8000}", "listen bind"},
	{"ssl", "tls https certificates"},
}

const compressionKeys = "gzip gziptypes brotli zstd encode compress"

// foreignFlags maps other proxies' config keys to the flags that replace them.
var foreignFlags = map[string]string{
	"accesslog": "--access-log", "accesslogs": "--access-log", "log": "--access-log",
	"logformat": "--access-log-format", "errorlog": "--log-level", "loglevel": "--log-level",
}

// foreignKey returns the PyServe setting to use instead of name, a config key of another proxy, or "" if there
// is no equivalent. keys lists the valid keys of the current section.
func foreignKey(name string, keys []string) string {
	name = visible.Fold(name)
	if flag := foreignFlags[name]; flag != "" {
		return "the flag " + flag + " of pyserve run or pyserve node"
	}
	for _, other := range foreignKeys {
		written, _, _ := strings.Cut(strings.Replace(other.write, ":", " ", 1), " ")
		for _, key := range keys {
			if key != written {
				continue
			}
			for known := range strings.FieldsSeq(other.names) {
				if known == name {
					return other.write
				}
			}
		}
	}
	return ""
}
