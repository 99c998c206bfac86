package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func newCertificateCommand(s *settings) *cobra.Command {
	const example = `  pyservectl certificate renew shop.example.com
  pyservectl certificate renew '*.example.com'`
	return group("certificate", "Manage automatic certificates", example, &cobra.Command{
		Use: "renew NAME", ValidArgsFunction: s.completeOne(certificateNames),
		Short: "Order a new certificate now",
		Long: `Order a new certificate from ACME or the local CA now, even if renewal is not due or a failed order
is in backoff.

The command returns without waiting for the CA; "pyservectl get certificates NAME" shows the result. Nodes serve the
current certificate until the new one is issued. The order counts toward the CA's rate limits.

Exit code 1 means that neither ssl.acme nor ssl.local_ca manages NAME.`,
		Example: example,
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return s.withClient(cmd, func(ctx context.Context, c *client.Conn) error {
				if _, err := c.RenewCertificate(ctx, &operatorv1.RenewCertificateRequest{Name: args[0]}); err != nil {
					return s.printDelivery(cmd, nil, nil, nil, err)
				}
				if s.output.Structured() {
					return s.output.Print(cmd.OutOrStdout(), map[string]string{"renewing": args[0]})
				}
				_, err := fmt.Fprintf(cmd.OutOrStdout(), "%s: renewal requested; see pyservectl get certificates\n", args[0])
				return err
			})
		},
	})
}
