// Package peer implements a node's gRPC service for other nodes and operators, and its clients. Nodes fetch
// bundles from each other while no control node is reachable, and always share the quotas of cluster-wide
// rate limits. Operators can query the node's status.
//
// The package owns authorization, mutual TLS, and the connection and transfer limits. It does not listen; the
// gossip port hands it connections. Package agent selects peers and applies bundles. A fetched bundle is
// verified against the control plane's signature, so peers need not be trusted.
package peer

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/cluster/trust/skew"
)

// serverName is the DNS name in every node's certificate, regardless of its address.
const serverName = "node.pyserve.internal"

// Identity holds a node's credentials and trusted keys.
type Identity struct {
	ClusterID string
	// Certificate includes the node's private key.
	Certificate tls.Certificate
	// Authorities are the cluster's CAs.
	Authorities *x509.CertPool
	// ReleaseKeys verify release signatures.
	ReleaseKeys [][]byte
}

// serverTLS returns a TLS config that accepts any valid cluster certificate. Per-method checks are left to
// authorize.
func serverTLS(identity func() Identity, now func() time.Time) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
			id := identity() // may have been renewed
			return &tls.Config{
				MinVersion:             tls.VersionTLS13,
				Time:                   now,
				NextProtos:             []string{"h2"},
				Certificates:           []tls.Certificate{id.Certificate},
				ClientAuth:             tls.RequireAnyClientCert, // checked by VerifyConnection
				ClientCAs:              id.Authorities,
				SessionTicketsDisabled: true,
				VerifyConnection: func(state tls.ConnectionState) error {
					if err := skew.Verify(state.PeerCertificates, id.Authorities, "", x509.ExtKeyUsageClientAuth,
						now); err != nil {
						return err
					}
					_, _, err := identityOf(state, id.ClusterID)
					return err
				},
			}, nil
		},
	}
}

// clientTLS returns a TLS config that accepts only the named node, rejecting any other member at that
// address.
func clientTLS(id Identity, node string, now func() time.Time) *tls.Config {
	return skew.Client(&tls.Config{
		MinVersion:   tls.VersionTLS13,
		Time:         now,
		ServerName:   serverName,
		RootCAs:      id.Authorities,
		Certificates: []tls.Certificate{id.Certificate},
		VerifyConnection: func(state tls.ConnectionState) error {
			role, name, err := identityOf(state, id.ClusterID)
			if err == nil && (role != roleNode || name != node) {
				err = fmt.Errorf("certificate identifies %s %s, want node %s", role, name, node)
			}
			return err
		},
	})
}

// Roles in certificates.
const (
	roleNode    = "node"
	roleControl = "control"
)

// operatorRoles are the user roles. All have read access.
var operatorRoles = []string{"viewer", "planner", "editor", "operator", "admin"}

// identityOf returns the role and name in a verified certificate, or an error if it belongs to another
// cluster.
func identityOf(state tls.ConnectionState, cluster string) (role, name string, err error) {
	if len(state.PeerCertificates) == 0 || len(state.PeerCertificates[0].URIs) != 1 {
		return "", "", errors.New("certificate has no identity")
	}
	uri := state.PeerCertificates[0].URIs[0].String()
	rest, ok := strings.CutPrefix(uri, "pyserve://"+cluster+"/")
	role, name, whole := strings.Cut(rest, "/")
	known := role == roleNode || role == roleControl || slices.Contains(operatorRoles, role)
	if !ok || !whole || !known || name == "" || strings.Contains(name, "/") {
		return "", "", fmt.Errorf("certificate identity %.200q is not valid for this cluster", uri)
	}
	return role, name, nil
}
