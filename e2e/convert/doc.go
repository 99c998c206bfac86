// Package convert tests "pyservectl convert" differentially. It generates configs for nginx, HAProxy, Caddy and Traefik, runs
// each in the original proxy and, converted, in a node, and sends both the same requests.
//
// A request that the original denies must never reach a backend. If the conversion lists nothing (exit code 0), the status, the
// backend, the forwarded URL, the redirect target, a fixed body and the test headers must be equal too. The exceptions, for
// requests that are not in normal form, are in dialect.judge.
//
// CONVERT_CONFIGS sets the number of configs for each dialect, and CONVERT_SEED the seed of the first. A failure prints its seed:
//
//	CONVERT_SEED=17 CONVERT_CONFIGS=1 go test -v -run TestDifferential/nginx ./e2e/convert
package convert
