package store

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// maxServers is the maximum number of control nodes. Having more than a few voters slows down every write.
const maxServers = 32

// Server is the record of a control node.
type Server struct {
	// ID is the raft server ID. A control node that rejoins with an empty disk gets a new ID.
	ID string
	// Name is unique among the servers.
	Name string
	// RaftAddress is the host:port of the raft listener.
	RaftAddress string
	// Endpoint is the host:port of the gRPC API.
	Endpoint string
	// GossipAddress is the gossip host:port, if any.
	GossipAddress string
	// Version is the server's pyserve version.
	Version string
	Joined  time.Time
	// CommandVersion is the highest command version that the server supports.
	CommandVersion uint32
}

// NewServerID returns a new ID for a control node with an empty disk. raft counts votes by ID, so a server
// that lost its vote record must not vote again under its old ID.
func NewServerID(name string) string {
	random := make([]byte, 4)
	rand.Read(random) // never returns an error
	return name + "/" + hex.EncodeToString(random)
}

func (s *Server) toProto() *storev1.Server {
	return &storev1.Server{
		Id: s.ID, Name: s.Name, RaftAddress: s.RaftAddress, Endpoint: s.Endpoint, GossipAddress: s.GossipAddress,
		Version: s.Version, Joined: timestamppb.New(s.Joined), CommandVersion: s.CommandVersion,
	}
}

func serverFrom(m *storev1.Server) (Server, error) {
	joined, err := timeFrom(m.GetJoined())
	if err != nil {
		return Server{}, err
	}
	s := Server{
		m.GetId(), m.GetName(), m.GetRaftAddress(), m.GetEndpoint(), m.GetGossipAddress(),
		m.GetVersion(), joined, ReportedVersion(m.GetCommandVersion()),
	}
	return s, s.check()
}

func (s *Server) check() error {
	for _, address := range []string{s.RaftAddress, s.Endpoint, s.GossipAddress} {
		if address == "" && address == s.GossipAddress {
			continue
		}
		if _, port, err := net.SplitHostPort(address); err != nil || port == "" || len(address) > maxNameBytes {
			return fmt.Errorf("address %.80q is not host:port", address)
		}
	}
	if len(s.Version) > maxNameBytes {
		return errors.New("control node version is too long")
	}
	return errors.Join(checkName("control node ID", s.ID), checkName("control node name", s.Name))
}

// putServer stores a server record. It rejects a duplicate name; remove the old record first.
func (s *state) putServer(m *storev1.Server) error {
	server, err := serverFrom(m)
	if err != nil {
		return err
	}
	for id, other := range s.servers {
		if id != server.ID && other.Name == server.Name {
			return fmt.Errorf("a control node named %q already exists", server.Name)
		}
	}
	if _, known := s.servers[server.ID]; !known && len(s.servers) >= maxServers {
		return fmt.Errorf("too many control nodes (limit %d)", maxServers)
	}
	s.servers[server.ID] = server
	return nil
}
