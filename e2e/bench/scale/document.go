package main

import (
	"bytes"
	"fmt"
)

// document returns a config with the given number of routes. All use the backend host:port, except the middle
// route, which uses port middle and is the one that the benchmark changes.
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
