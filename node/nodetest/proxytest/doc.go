// Package proxytest runs a node's request path in tests. It provides a listening proxy with routes and
// backends, and clients that work at the byte and frame level. Tests dot-import it as their shared harness.
package proxytest
