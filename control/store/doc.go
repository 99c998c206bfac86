// Package store holds the control plane's durable state: revisions with their bundles and config files,
// enrolled nodes, tokens, operator contexts, keys and the audit trail. The state is a Raft state machine
// (hashicorp/raft), replicated to every control node. A single voter needs no network.
//
// The package does not validate configs, sign releases or check permissions.
//
// To commit a revision, call [Store.Next], sign a release, and call [Store.Commit]. Writes are durable when
// they return. Reads are served from memory, and returned values are immutable. [Store.Changed] signals
// changes.
//
// A write passes through write.go (append or forward), machine.go and state.go (apply); upload.go splits
// large revisions. The on-disk format is defined in command.go, snapshot.go and seal.go. See DESIGN.md for
// the rationale.
package store
