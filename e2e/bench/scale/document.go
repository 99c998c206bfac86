package main

import (
	"bytes"
	"fmt"
)

// document returns a config with the given number of routes. All routes use the backend host:port, except the
// route in the middle of the list, whose port is given by middle. That is the route that the benchmark changes.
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
