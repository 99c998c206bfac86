package proxy

import (
	"crypto/tls"
	"net"

	"github.com/pyserve/pyserve/node/downstream/certificates"
)

// SubjectOf returns the subject of the certificate that the client has shown during the handshake, or nil. The handshake has verified it.
func SubjectOf(nc net.Conn) []byte {
	secured, ok := nc.(*tls.Conn)
	if !ok {
		return nil
	}
	return SubjectIn(secured.ConnectionState())
}

// SubjectIn is SubjectOf for a connection of another kind.
func SubjectIn(state tls.ConnectionState) []byte {
	if len(state.VerifiedChains) == 0 {
		return nil
	}
	return []byte(certificates.Subject(state.VerifiedChains[0][0]))
}
