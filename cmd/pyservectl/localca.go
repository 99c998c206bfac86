package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/terminal"
	"github.com/pyserve/pyserve/config/model"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func newGetLocalCACommand(s *settings) *cobra.Command {
	return &cobra.Command{
		Use: "local-ca", Args: cobra.NoArgs,
		Short: "Print the local CA's certificate, for clients to import",
		Long: `Print the certificate of the CA of ssl.local_ca as PEM. Clients that import it trust the cluster's
private names. It is not a secret, and its name constraints exclude public names.

Exit code 1 means that no config has enabled ssl.local_ca.`,
		Example: `  pyservectl get local-ca > pyserve-ca.crt
  pyservectl get local-ca -o json`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return s.withClient(cmd, func(ctx context.Context, c *client.Conn) error {
				m, err := c.GetLocalCa(ctx, &operatorv1.GetLocalCaRequest{})
				if status.Code(err) == codes.NotFound {
					return s.printDelivery(cmd, nil, nil, nil, err)
				}
				if err != nil {
					return client.RPCError(err)
				}

				name, value, err := describeLocalCA(m.GetCertificate())
				if err != nil {
					return err
				}
				return s.output.Show(cmd.OutOrStdout(), output.View{
					Value: value, Names: []string{name},
					Table: func(out io.Writer) error {
						_, err := terminal.Verbatim(out).Write(m.GetCertificate())
						return err
					},
				})
			})
		},
	}
}

func newRotateLocalCACommand(s *settings) *cobra.Command {
	return &cobra.Command{
		Use: "local-ca", Args: cobra.NoArgs,
		Short: "Replace the local CA, which clients must then import again",
		Long: `Replace the CA of ssl.local_ca and all certificates that it has issued. The new CA covers the
ssl.local_ca.domains of the active config.

Clients reject the private names until they import the new CA; see "pyservectl get local-ca". They
trust the old CA until it is removed from their trust stores. Take a new backup afterwards.

The command returns when every connected node has confirmed. Exit code 1 means that not every
connected node has confirmed yet, or that the cluster has no local CA.`,
		Example: "  pyservectl keys rotate local-ca",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return s.withClient(cmd, func(ctx context.Context, c *client.Conn) error {
				m, err := c.Access().RotateLocalCa(ctx, &operatorv1.RotateLocalCaRequest{})
				if err != nil {
					return s.printDelivery(cmd, nil, nil, nil, err)
				}

				name, value, err := describeLocalCA(m.GetCertificate())
				if err != nil {
					return err
				}
				defer fmt.Fprintln(cmd.ErrOrStderr(),
					"clients must now import the output of: pyservectl get local-ca")
				return s.printDelivery(cmd, value, []string{name + " is in use"}, m.GetDelivery(), nil)
			})
		},
	}
}

// describeLocalCA returns the name and the JSON output of a CA's PEM certificate.
func describeLocalCA(certificate []byte) (name string, value map[string]any, err error) {
	ca := model.ParseLeaf(certificate)
	if ca == nil {
		return "", nil, errors.New("the control node sent a malformed certificate")
	}
	return ca.Subject.CommonName, map[string]any{
		"name":        ca.Subject.CommonName,
		"sha256":      fmt.Sprintf("%x", sha256.Sum256(ca.Raw)),
		"expires":     ca.NotAfter.UTC().Format(time.RFC3339),
		"domains":     ca.PermittedDNSDomains,
		"certificate": string(certificate),
	}, nil
}
