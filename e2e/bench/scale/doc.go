// Command scale measures the control plane with a large fleet. Controls are built pyserve processes. Most nodes are
// light nodes: up to a thousand of them run in this process, each with its own identity and mTLS stream. `make
// bench-control` runs it; docs/scale.md describes the method and the tables.
//
// It owns the light nodes, the documents, the load and the statistics. A light node implements the whole protocol of a
// node's stream and verifies the digest and signature of every bundle, but it compiles nothing and does not listen.
// Light nodes share equal bundles to save memory. The command ends every process that it starts, and uses no address
// but 127.0.0.1.
//
// Order of a run: main parses the flags. Each scenario (apply, reconnect, swap, failover, outage, leave, churn) starts its own
// cluster and measures in rounds. report prints the tables.
package main
