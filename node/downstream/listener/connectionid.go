package listener

import (
	"crypto/rand"
	"crypto/sha256"

	"github.com/quic-go/quic-go"
)

// ServerID identifies a node to load balancers that route QUIC packets by connection ID.
type ServerID [8]byte

// ServerIDOf returns a node's QUIC server ID: the first eight bytes of the SHA-256 of its name, or random bytes
// if the name is empty. Operators use this ID to configure load balancers.
func ServerIDOf(node string) (id ServerID) {
	if node == "" {
		rand.Read(id[:]) // never fails
		return id
	}
	sum := sha256.Sum256([]byte(node))
	copy(id[:], sum[:])
	return id
}

// connectionIDs generates connection IDs in the plaintext format of draft-ietf-quic-load-balancers: a byte
// whose top three bits are 0, the server ID and a nonce. The nonce starts with a two-byte process tag, which
// distinguishes the old and new processes during a handover.
type connectionIDs struct {
	server  ServerID
	process [2]byte
}

const (
	processStart = 1 + len(ServerID{})
	randomStart  = processStart + 2
	connectionID = randomStart + 6 // total length
)

func newConnectionIDs(server ServerID) *connectionIDs {
	g := &connectionIDs{server: server}
	rand.Read(g.process[:]) // never fails
	return g
}

// ConnectionIDLen implements [quic.ConnectionIDGenerator].
func (*connectionIDs) ConnectionIDLen() int { return connectionID }

// GenerateConnectionID implements [quic.ConnectionIDGenerator].
func (g *connectionIDs) GenerateConnectionID() (quic.ConnectionID, error) {
	var id [connectionID]byte
	rand.Read(id[:]) // never fails
	id[0] &= 0x1F
	copy(id[1:], g.server[:])
	copy(id[processStart:], g.process[:])
	return quic.ConnectionIDFromBytes(id[:]), nil
}

// isForeign reports whether a packet belongs to another process of this node. A client's first packets carry
// a client-chosen ID and are not foreign.
func (g *connectionIDs) isForeign(packet []byte) bool {
	const longHeader = 0x80 // RFC 8999 section 5.1: the version and ID length precede the ID
	id := packet
	if len(packet) > 0 && packet[0]&longHeader != 0 {
		if len(packet) < 6 || int(packet[5]) != connectionID {
			return false
		}
		id = packet[5:]
	}
	if len(id) < 1+connectionID {
		return false
	}
	id = id[1:][:connectionID]
	return ServerID(id[1:processStart]) == g.server && [2]byte(id[processStart:randomStart]) != g.process
}
