package main

import (
	"fmt"
	"strings"
)

// routeOptions are the route options to benchmark, in YAML. The load never reaches their limits.
var routeOptions = []string{
	"preserve_host: true",
	"load_balancing: {policy: least_request}",
	"rate_limit: {requests: 1000000, per: 1s, burst: 1000000}",
	`request_headers: {set: {X-Environment: bench, X-Client: "{client_ip}"}}`,
	"response_headers: {remove: [X-Powered-By], set: {X-Frame-Options: DENY}}",
	"retries: {attempts: 2}",
	"sticky: {cookie: backend}",
	"circuit_breaker: {max_requests: 100000}",
	"outlier_detection: {failure_percent: 50}",
	"timeouts: {request: 30s}",
	"max_body_bytes: 1000000",
	"security_headers: true",
	"cors: {origins: [https://app.example.com]}",
	"compression: true",
}

// pyserveScenarios compare the small GET across PyServe configs: with each route option, with an access log,
// and with many routes.
func pyserveScenarios(small exchange) (all []scenario) {
	s := scenario{exchange: small, workers: 64, work: keepAlive, only: []string{pyservePeer}, like: plain}
	for _, n := range []int{10_000, 100_000} {
		s.name, s.about, s.routes = fmt.Sprintf("routes-%d", n), fmt.Sprintf("one of %d routes", n), n-1
		all = append(all, s)
	}
	s.routes = 0
	s.name, s.about, s.accessLog = "access-log", "an access log", true
	all = append(all, s)
	s.accessLog = false
	for _, option := range routeOptions {
		name, _, _ := strings.Cut(option, ":")
		s.name, s.about, s.option = "option-"+name, "`"+option+"`", option
		all = append(all, s)
	}
	return append(all, authScenarios(s)...)
}
