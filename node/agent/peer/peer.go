// Package peer is a node's gRPC service for other nodes and for operators, and its clients. Nodes fetch bundles from each other while control
// is unreachable, and share the quotas of cluster-wide rate limits at all times. Operators get the status of the node.
//
// The package owns authorization, mutual TLS and the limits on connections and transfers. It does not listen: the gossip port passes
// connections to it. It does not select peers (package agent does) and applies nothing. A fetched bundle is verified against control's
// signature before it is returned, so a peer need not be trusted.
//
// Order of calls: [NewServer], [Server.Serve] for each connection, [Server.Stop]. [Fetch] and [Sample] at any time. [NewQuotaClient],
// [QuotaClient.SetNodes] and [QuotaClient.Request], [QuotaClient.Stop].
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

// serverName is the DNS name in every node's certificate, whatever its address.
const serverName = "node.pyserve.internal"

// Identity has a node's credentials and the keys that it trusts.
type Identity struct {
	ClusterID string
	// Certificate includes the node's private key.
	Certificate tls.Certificate
	// Authorities issue the certificates of the cluster.
	Authorities *x509.CertPool
	// ReleaseKeys verify control's signatures.
	ReleaseKeys [][]byte
}

// serverTLS accepts nodes, controls and operators of the cluster with a valid certificate. authorize decides what each may call.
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
				ClientAuth:             tls.RequireAnyClientCert, // VerifyConnection verifies it
				ClientCAs:              id.Authorities,
				SessionTicketsDisabled: true,
				VerifyConnection: func(state tls.ConnectionState) error {
					if err := skew.Verify(state.PeerCertificates, id.Authorities, "", x509.ExtKeyUsageClientAuth, now); err != nil {
						return err
					}
					_, _, err := identityOf(state, id.ClusterID)
					return err
				},
			}, nil
		},
	}
}

// clientTLS accepts only the named node, not another member at its address.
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
				err = fmt.Errorf("found %s %s instead of node %s", role, name, node)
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

// operatorRoles are the roles of people. Each of them may read.
var operatorRoles = []string{"viewer", "editor", "operator", "admin"}

// identityOf returns the role and name in a verified certificate. It returns an error if the certificate is not for this cluster.
func identityOf(state tls.ConnectionState, cluster string) (role, name string, err error) {
	if len(state.PeerCertificates) == 0 || len(state.PeerCertificates[0].URIs) != 1 {
		return "", "", errors.New("the certificate has no identity")
	}
	uri := state.PeerCertificates[0].URIs[0].String()
	rest, ok := strings.CutPrefix(uri, "pyserve://"+cluster+"/")
	role, name, whole := strings.Cut(rest, "/")
	known := role == roleNode || role == roleControl || slices.Contains(operatorRoles, role)
	if !ok || !whole || !known || name == "" || strings.Contains(name, "/") {
		return "", "", fmt.Errorf("the certificate's identity %.200q is not valid here", uri)
	}
	return role, name, nil
}
