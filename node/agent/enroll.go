package agent

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cluster/trust/preshared"
	"github.com/pyserve/pyserve/cluster/trust/skew"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// EnrollOptions configure Enroll.
type EnrollOptions struct {
	// Controls are the addresses to try, at least one.
	Controls []string
	// Token is the join token: four fields joined by dots, the last of which is the SHA-256 of the authority's certificate, or a
	// pre-shared token.
	Token string
	// Name is the requested name of the node.
	Name string
	// DataDir is the directory for the identity. It must exist.
	DataDir string
	// Logger gets every failed attempt, at Debug if its reason is that of the attempt before. Required.
	Logger *slog.Logger
	// OnRetry is called before each pause; nil: nothing is.
	OnRetry func()
}

// RefusedError means that control rejected the request for good. Do not retry.
type RefusedError struct {
	Reason string
	// foreign means that control does not know the token because it belongs to another cluster.
	foreign bool
}

func (e *RefusedError) Error() string { return e.Reason }

// Enroll exchanges the join token for an identity, and saves it in DataDir. While no control is reachable, it retries with growing pauses
// until ctx ends. It returns a [*RefusedError] if control rejects the node, or if the control is not the one that created the token.
func Enroll(ctx context.Context, o EnrollOptions) (*Identity, error) {
	o.Token = strings.TrimSpace(o.Token)
	if err := checkToken(o.Token); err != nil {
		return nil, &RefusedError{Reason: err.Error()}
	}
	keyPEM, request, err := newKey(o.Name)
	if err != nil {
		return nil, fmt.Errorf("create the node's key: %w", err)
	}
	var pause backoff
	var round controlRound
	reasons := map[string]string{} // by address
	failed := func(address string, err error) {
		level := slog.LevelWarn
		if reasons[address] == err.Error() {
			level = slog.LevelDebug // in a new cluster, nodes may wait for minutes
		}
		reasons[address] = err.Error()
		o.Logger.Log(ctx, level, "cannot enrol yet; retrying", "control", address, "error", err)
	}
	for {
		control, err := round.connect(ctx, failed, o.Controls)
		if err == nil {
			var id *Identity
			id, err = enrollAt(ctx, control, keyPEM, request, o)
			control.Close()
			if err == nil || errors.As(err, new(*RefusedError)) {
				return id, err
			}
			if ctx.Err() == nil {
				failed(control.Address, err)
			}
		}
		if o.OnRetry != nil {
			o.OnRetry()
		}
		if err := pause.wait(ctx); err != nil {
			return nil, err
		}
	}
}

func enrollAt(ctx context.Context, control *established, keyPEM string, request []byte, o EnrollOptions) (*Identity, error) {
	address := control.Address
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	token, err := pinnedToken(ctx, control, o.Token)
	if err != nil {
		return nil, err
	}
	pin, err := authorityHash(token)
	if err != nil {
		return nil, &RefusedError{Reason: err.Error()}
	}
	var wrongControl atomic.Pointer[error] // set in a goroutine of gRPC
	conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{
		MinVersion: tls.VersionTLS13,
		ServerName: controlServerName,
		// The authority is not known yet, only its hash from the token. VerifyConnection verifies the chain against the certificate with
		// that hash.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			err := verifyPinned(state, pin)
			if err != nil {
				wrongControl.Store(&err)
			}
			return err
		},
	})), grpc.WithContextDialer(control.Dial), grpc.WithNoProxy())
	if err != nil {
		return nil, &RefusedError{Reason: fmt.Sprintf("--control: %q is not an address: %v", address, err)}
	}
	defer conn.Close()
	response, err := fleetv1.NewEnrollmentClient(conn).Enroll(ctx, &fleetv1.EnrollRequest{
		Token: token, Name: o.Name, CertificateRequest: request,
	})
	switch status.Code(err) {
	case codes.OK:
	case codes.Unauthenticated, codes.AlreadyExists, codes.InvalidArgument, codes.PermissionDenied, codes.Unimplemented:
		return nil, &RefusedError{Reason: fmt.Sprintf("control at %s refuses to enrol node %q: %s", address, o.Name, status.Convert(err).Message())}
	default:
		if wrong := wrongControl.Load(); wrong != nil {
			return nil, &RefusedError{Reason: fmt.Sprintf("the control at %s did not create this join token: %v", address, *wrong), foreign: true}
		}
		return nil, plainError(err)
	}
	id, err := newIdentity(o.Name, keyPEM, response.GetIdentity())
	if err != nil {
		return nil, err
	}
	return id, id.save(o.DataDir)
}

// enrollAgain registers an ephemeral node whose registration has ended, because control could not reach it for a while or
// because it was restarted. The node keeps its key, which its gossip messages are signed with.
func (a *Agent) enrollAgain(ctx context.Context, control *established) error {
	old := a.identity.Load()
	request, err := old.request()
	if err != nil {
		return err
	}
	fresh, err := enrollAt(ctx, control, old.KeyPEM, request, EnrollOptions{Token: a.options.Token, Name: old.Name, DataDir: a.options.DataDir})
	if err != nil {
		return err
	}
	fresh.keep(old)
	a.identity.Store(fresh)
	a.options.Logger.Info("enrolled again: control had ended the registration of this ephemeral node", "control", control.Address)
	return nil
}

// checkToken checks the form of a join token.
func checkToken(token string) error {
	if preshared.IsPinned(token) {
		_, err := authorityHash(token)
		return err
	}
	if _, err := preshared.Parse(preshared.Join, token); err != nil {
		return fmt.Errorf("this is not a join token, which is the whole line of control's join-token file or a token that was chosen beforehand: %w", err)
	}
	return nil
}

// pinnedToken returns the join token with the hash of the authority. A pre-shared token gets it from control, which has to
// prove first that it knows the token.
func pinnedToken(ctx context.Context, control *established, token string) (string, error) {
	if preshared.IsPinned(token) {
		return token, nil
	}
	chosen, err := preshared.Parse(preshared.Join, token)
	if err != nil {
		return "", &RefusedError{Reason: err.Error()}
	}
	proved, err := chosen.Verify(ctx, control.Address, control.Dial)
	var refused *preshared.RefusedError
	if errors.As(err, &refused) {
		return "", &RefusedError{Reason: fmt.Sprintf("control at %s: %s", control.Address, refused.Reason)}
	}
	if err != nil {
		return "", err
	}
	return chosen.Pinned(proved.GetAuthority()), nil
}

// authorityHash returns the hash of the authority's certificate from a join token.
func authorityHash(token string) (string, error) {
	fields := strings.Split(strings.TrimSpace(token), ".")
	if len(fields) != 4 {
		return "", errors.New("this is not a join token, which has four fields joined by dots; use the whole line of control's join-token file")
	}
	if fields[0] == "psc1" {
		return "", errors.New("this is a control token; a node joins with the line of control's join-token file")
	}
	raw, err := hex.DecodeString(fields[3])
	if err != nil || len(raw) != sha256.Size || fields[0] != "psj1" {
		return "", errors.New("the join token is damaged; use the whole line of control's join-token file")
	}
	return hex.EncodeToString(raw), nil // normalized to lower case
}

// verifyPinned verifies a control's certificate against the authority with the pinned hash. Control sends the authority's certificate with
// its own.
func verifyPinned(state tls.ConnectionState, pin string) error {
	at := slices.IndexFunc(state.PeerCertificates, func(c *x509.Certificate) bool {
		sum := sha256.Sum256(c.Raw)
		return hex.EncodeToString(sum[:]) == pin
	})
	if at < 1 {
		return errors.New("it belongs to another cluster, or its authority was replaced since the token was created (none of its authorities has the hash in the token)")
	}
	roots := x509.NewCertPool()
	roots.AddCert(state.PeerCertificates[at])
	// The chain includes a new authority's certificate for the one that it replaces.
	if err := skew.Verify(state.PeerCertificates, roots, controlServerName, x509.ExtKeyUsageServerAuth, nil); err != nil {
		return fmt.Errorf("its certificate is not valid: %w", err)
	}
	return nil
}
