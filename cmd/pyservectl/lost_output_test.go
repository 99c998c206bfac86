package main

import (
	"context"
	"errors"
	"io"
	"strings"
	"syscall"
	"testing"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	"github.com/pyserve/pyserve/cmd/internal/ctl/report"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// fullDisk is a writer that always fails with ENOSPC.
type fullDisk struct{}

func (fullDisk) Write([]byte) (int, error) { return 0, syscall.ENOSPC }

func TestWriteErrorFailsReport(t *testing.T) {
	const valid, invalid = "server: {reverse_proxy: [{path: /, port: 3000}]}", "server: 5"
	for document, want := range map[string]error{valid: nil, invalid: report.ErrNegative} {
		for out, want := range map[io.Writer]error{io.Discard: want, fullDisk{}: syscall.ENOSPC} {
			root := newRoot()
			root.SetIn(strings.NewReader(document))
			root.SetOut(out)
			root.SetArgs([]string{"validate", "-"})
			if err := root.Execute(); !errors.Is(err, want) {
				t.Errorf("%s, written to %T: the error is %v, want %v", document, out, err, want)
			}
		}
	}
}

type fakeTokens struct{ operatorv1.AccessClient }

func (fakeTokens) CreateToken(
	context.Context, *operatorv1.CreateTokenRequest, ...grpc.CallOption,
) (*operatorv1.CreateTokenResponse, error) {
	return &operatorv1.CreateTokenResponse{Token: "secret", Summary: &operatorv1.TokenSummary{Id: "5ac1"}}, nil
}

// A token stays valid until it is revoked, even if it could not be printed.
func TestUnprintableTokenIsIdentified(t *testing.T) {
	cmd := &cobra.Command{}
	cmd.SetOut(fullDisk{})
	err := new(settings).createToken(t.Context(), cmd, fakeTokens{}, &operatorv1.CreateTokenRequest{})
	if !errors.Is(err, syscall.ENOSPC) || !strings.Contains(err.Error(), "run: pyservectl token revoke 5ac1") {
		t.Errorf("the error is %v", err)
	}
}
