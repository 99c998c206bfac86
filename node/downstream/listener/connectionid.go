package listener

import (
	"crypto/rand"
	"crypto/sha256"

	"github.com/quic-go/quic-go"
)

// ServerID identifies a node to load balancers that route QUIC packets by connection ID.
type ServerID [8]byte

// ServerIDOf returns the ID of a node: the first eight bytes of the SHA-256 of its name. Operators configure load balancers with it. Without a
// name it is random.
func ServerIDOf(node string) (id ServerID) {
	if node == "" {
		rand.Read(id[:]) // never fails
		return id
	}
	sum := sha256.Sum256([]byte(node))
	copy(id[:], sum[:])
	return id
}

// connectionIDs generates connection IDs in the plaintext form of draft-ietf-quic-load-balancers: a byte whose first three bits are 0, the
// server's ID and a nonce. The nonce begins with two bytes of the process, which tell its connections from those of a process that it replaces.
type connectionIDs struct {
	server  ServerID
	process [2]byte
}

const (
	processStart = 1 + len(ServerID{})
	randomStart  = processStart + 2
	connectionID = randomStart + 6 // the length of all IDs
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

// isForeign reports whether a packet is for a connection of another process of this node. The first packets of a client have an ID of its own.
func (g *connectionIDs) isForeign(packet []byte) bool {
	const longHeader = 0x80 // RFC 8999 section 5.1: a version and the length of the ID stand before it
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
