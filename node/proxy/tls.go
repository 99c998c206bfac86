package proxy

import (
	"crypto/tls"
	"net"

	"github.com/pyserve/pyserve/node/downstream/certificates"
	"github.com/pyserve/pyserve/node/wire/http1"
)

const hstsField = "strict-transport-security"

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

// appendHSTS appends the table's Strict-Transport-Security if the client uses HTTPS, also if a trusted proxy says so. Browsers ignore the
// field over plain HTTP, and RFC 6797 section 7.2 forbids it there.
func (x *Exchange) appendHSTS(out []byte) []byte {
	if x.table == nil || x.table.HSTS == "" || !http1.EqualFold(x.client.Scheme, "https") {
		return out
	}
	return append(out, x.table.HSTS...)
}

// appendAltSvc appends the table's Alt-Svc if the client could use HTTP/3 instead of the current connection.
func (x *Exchange) appendAltSvc(out []byte) []byte {
	if x.table == nil || x.table.AltSvc == "" || !x.client.Secure || x.downstream.Version() == "3.0" {
		return out
	}
	if end := x.table.AltSvcEnd; !end.IsZero() && x.result.begun.After(end) {
		return out
	}
	return append(out, x.table.AltSvc...)
}
