// Package identity manages the identities in a cluster: the certificate authority and signing keys on control's disk,
// the certificates that it issues with their roles, the tokens for enrolment, the operator's context file, and the key
// that encrypts the store.
//
// The package does not use gRPC, does not store which nodes or tokens exist (package store does), and does not decide
// what a role may do: it only identifies the owner of a certificate.
//
// Order of calls: [Open] → [CA.ServerTLS] for the listener → [CheckToken] and [CA.IssueNode] when a node
// enrols → [CA.PeerOf] on every later connection. For an operator: [LoadContext] → [Context.ClientTLS].
//
// An identity is one URI in a certificate, pyserve://CLUSTER/ROLE/NAME. The common name and the DNS names do not
// identify anyone.
package identity
