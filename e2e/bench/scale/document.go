package main

import (
	"bytes"
	"fmt"
)

// document returns a config with the given number of routes. All use the backend host:port, except the middle
// route, which the benchmark changes and which uses the port middle.
func document(routes, middle int, host string, port int) []byte {
	var b bytes.Buffer
	b.WriteString("server:\n  reverse_proxy:\n")
	for i := range routes {
		backend := port
		if i == routes/2 {
			backend = middle
		}
		fmt.Fprintf(&b, "    - {path: /service/%06d, host: %s, port: %d}\n", i, host, backend)
	}
	return b.Bytes()
}
