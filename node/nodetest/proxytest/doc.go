// Package proxytest runs the request path of a node in tests: a proxy that listens on a port, with routes and backends, and clients that
// send and check single bytes and frames. Tests import it with a dot, since it is their own harness, which several packages share.
package proxytest
