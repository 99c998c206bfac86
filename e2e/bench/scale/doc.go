// Command scale benchmarks the control plane with a large fleet. The control nodes are real pyserve
// processes. Most nodes are light nodes: up to a thousand run in this process, each with its own identity and
// mTLS stream. `make bench-control` runs it; docs/scale.md describes the method and the tables.
//
// A light node implements the full node stream protocol and verifies every bundle's digest and signature, but
// it neither compiles bundles nor listens. Light nodes share identical bundles to save memory. The command
// stops every process it starts and uses only loopback addresses.
//
// main parses the flags. Each scenario (apply, reconnect, swap, failover, outage, leave, endpoints, endpoint-cost,
// endpoint-checks, churn) starts its own cluster and measures several rounds. report prints the tables.
package main
