// Command peers measures proxies side by side: nginx, HAProxy, Caddy, Traefik, Go's httputil.ReverseProxy and a PyServe node, in
// front of the same backend and under the same load. `make bench-peers` runs it; docs/speed.md describes the method and
// the tables.
//
// It owns the backend, the load, the configurations of the proxies and the statistics. It uses PyServe as a binary with
// a configuration file, as any user does. It ends every process that it starts, and uses no address outside of 127.0.0.0/8.
//
// Order of a run: main parses the flags and findPeers finds the proxies. For each round, scenario and proxy, measure
// starts the proxy and check validates its responses. Then a child process generates the load (runLoad) and reads the
// proxy's CPU time and memory. report prints the tables. Backend, load and ReverseProxy are child processes that run
// this program, so that the CPU time of each is separate.
package main
