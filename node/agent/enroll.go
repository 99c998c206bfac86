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
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cluster/dialer"
	"github.com/pyserve/pyserve/cluster/trust/alpn"
	"github.com/pyserve/pyserve/cluster/trust/preshared"
	"github.com/pyserve/pyserve/cluster/trust/skew"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
)

// EnrollOptions configure Enroll.
type EnrollOptions struct {
	// Controls lists at least one address to try.
	Controls []string
	// Token is a pre-shared token, or a join token: four dot-separated fields, the last of which is the
	// SHA-256 of the CA certificate.
	Token string
	// Name is the requested node name.
	Name string
	// DataDir is the existing directory in which the identity is saved.
	DataDir string
	// Logger is required. Repeated identical failures are logged at debug level.
	Logger *slog.Logger
	// OnRetry, if non-nil, is called before each retry delay.
	OnRetry func()
}

// RefusedError is a permanent rejection. Callers should not retry.
type RefusedError struct {
	Reason string
	// foreign is set if the token belongs to another cluster.
	foreign bool
}

func (e *RefusedError) Error() string { return e.Reason }

// Enroll exchanges the join token for an identity and saves it in DataDir. While no control node is
// reachable, it retries with backoff until ctx is done. It returns a [*RefusedError] once every address has
// been tried, if the node is rejected or the token belongs to none of the clusters.
func Enroll(ctx context.Context, o EnrollOptions) (*Identity, error) {
	o.Token = strings.TrimSpace(o.Token)
	if err := checkToken(o.Token); err != nil {
		return nil, &RefusedError{Reason: err.Error()}
	}
	keyPEM, request, err := newKey(o.Name)
	if err != nil {
		return nil, fmt.Errorf("generate node key: %w", err)
	}
	var pause reconnectDelay
	var round controlRound
	reasons := map[string]string{} // last error by address
	failed := func(address string, err error) {
		level := slog.LevelWarn
		if reasons[address] == err.Error() {
			level = slog.LevelDebug // in a new cluster, nodes may wait for minutes
		}
		reasons[address] = err.Error()
		o.Logger.Log(ctx, level, "cannot enroll yet; retrying", "control", address, "error", err)
	}
	var refusal *RefusedError // preferably from the token's cluster
	for {
		id, err := enrollOnce(ctx, &round, keyPEM, request, o, failed)
		if err == nil {
			return id, nil
		}
		if refused, ok := errors.AsType[*RefusedError](err); ok && (refusal == nil || !refused.foreign) {
			refusal = refused
		}
		if round.only(o.Controls, foreign) ||
			refusal != nil && !refusal.foreign && round.only(o.Controls, rejected, foreign, unreachable) {
			return nil, refusal
		}

		if o.OnRetry != nil {
			o.OnRetry()
		}
		if err := pause.wait(ctx); err != nil {
			return nil, err
		}
	}
}

// enrollOnce tries the next control address, and records its reply.
func enrollOnce(
	ctx context.Context, round *controlRound, keyPEM string, request []byte, o EnrollOptions,
	failed func(address string, err error),
) (*Identity, error) {
	control, err := round.connect(ctx, failed, o.Controls)
	if err != nil {
		return nil, err
	}
	defer control.Close()

	var id *Identity
	if o.Token, err = agreedToken(ctx, o); err == nil {
		id, err = enrollAt(ctx, control, keyPEM, request, o)
	}
	if err == nil {
		return id, nil
	}

	refused, isRefusal := errors.AsType[*RefusedError](err)
	switch {
	case !isRefusal:
		round.setReply(control.Address, unreachable)
	case refused.foreign:
		round.setReply(control.Address, foreign)
	default:
		round.setReply(control.Address, rejected)
	}
	if ctx.Err() == nil && (!isRefusal || len(o.Controls) > 1) {
		failed(control.Address, err)
	}
	return nil, err
}

// agreementTimeout is the time for all control addresses to prove that they know a pre-shared token.
const agreementTimeout = 2 * time.Second

// agreedToken pins a pre-shared token to the cluster that most control addresses belong to. A
// reinstalled control node creates an empty cluster that accepts the same token.
func agreedToken(ctx context.Context, o EnrollOptions) (string, error) {
	token, err := preshared.Parse(preshared.Join, o.Token)
	if preshared.IsPinned(o.Token) || len(o.Controls) < 2 || err != nil {
		return o.Token, nil
	}

	ctx, cancel := context.WithTimeout(ctx, agreementTimeout)
	defer cancel()
	pins := make(chan string, len(o.Controls))
	var proofs sync.WaitGroup
	for _, address := range o.Controls {
		proofs.Go(func() {
			if proved, err := token.Verify(ctx, address, dialer.Dial); err == nil {
				pins <- token.Pinned(proved.GetAuthority())
			}
		})
	}
	proofs.Wait()
	close(pins)

	total := len(pins)
	votes := map[string]int{}
	for pin := range pins {
		if votes[pin]++; 2*votes[pin] > total {
			return pin, nil
		}
	}
	if total == 0 {
		return o.Token, nil // enrollAt reports the reason
	}
	return "", errors.New("the addresses in --control belong to different clusters, and none has a majority")
}

func enrollAt(ctx context.Context, control *established, keyPEM string, request []byte, o EnrollOptions) (*Identity, error) {
	address := control.Address
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	token, err := pinnedToken(ctx, control, o.Token)
	if err != nil {
		return nil, err
	}
	pin, err := tokenCAHash(token)
	if err != nil {
		return nil, &RefusedError{Reason: err.Error()}
	}
	var wrongControl atomic.Pointer[error] // set from a gRPC goroutine
	conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{
		MinVersion: tls.VersionTLS13,
		ServerName: controlServerName,
		NextProtos: alpn.ForHash(pin),
		// Only the CA's hash is known, from the token. VerifyConnection checks the chain against that pin.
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
		return nil, &RefusedError{Reason: fmt.Sprintf("--control: invalid address %q: %v", address, err)}
	}
	defer conn.Close()
	response, err := fleetv1.NewEnrollmentClient(conn).Enroll(ctx, &fleetv1.EnrollRequest{
		Token: token, Name: o.Name, CertificateRequest: request,
	})
	switch status.Code(err) {
	case codes.OK:
	case codes.Unauthenticated, codes.AlreadyExists, codes.InvalidArgument, codes.PermissionDenied, codes.Unimplemented:
		return nil, &RefusedError{Reason: fmt.Sprintf("control node at %s refused to enroll node %q: %s",
			address, o.Name, status.Convert(err).Message())}
	default:
		if wrong := wrongControl.Load(); wrong != nil {
			return nil, &RefusedError{
				Reason:  fmt.Sprintf("join token was not issued by the control node at %s: %v", address, *wrong),
				foreign: true,
			}
		}
		return nil, plainError(err)
	}
	id, err := newIdentity(o.Name, keyPEM, response.GetIdentity())
	if err != nil {
		return nil, err
	}
	return id, id.save(o.DataDir)
}

// enrollAgain registers a node that its cluster no longer accepts, such as an ephemeral node after
// an outage. The node keeps its key, which signs its gossip messages.
func (a *Agent) enrollAgain(ctx context.Context, control *established, token string) error {
	old := a.identity.Load()
	request, err := old.request()
	if err != nil {
		return err
	}
	fresh, err := enrollAt(ctx, control, old.KeyPEM, request,
		EnrollOptions{Token: token, Name: old.Name, DataDir: a.options.DataDir})
	if err != nil {
		return err
	}
	fresh.keep(old)
	a.identity.Store(fresh)
	a.certificateRejected = false
	if a.options.Ephemeral {
		a.options.Logger.Info("re-enrolled after the control node unregistered this ephemeral node",
			"control", control.Address)
	}
	return nil
}

// checkToken validates the syntax of a join token.
func checkToken(token string) error {
	if preshared.IsPinned(token) {
		_, err := tokenCAHash(token)
		return err
	}
	if _, err := preshared.Parse(preshared.Join, token); err != nil {
		return fmt.Errorf("invalid join token: use the whole line of the control node's join-token file "+
			"or a pre-shared token: %w", err)
	}
	return nil
}

// pinnedToken returns the join token with its CA hash. For a pre-shared token, the hash comes from the
// control node, which must first prove that it knows the token.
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
		return "", &RefusedError{
			Reason:  fmt.Sprintf("control node at %s: %s", control.Address, refused.Reason),
			foreign: true,
		}
	}
	if err != nil {
		return "", err
	}
	return chosen.Pinned(proved.GetAuthority()), nil
}

// tokenCAHash extracts the CA certificate hash from a join token.
func tokenCAHash(token string) (string, error) {
	fields := strings.Split(strings.TrimSpace(token), ".")
	if len(fields) != 4 {
		return "", errors.New("invalid join token: want four fields separated by dots; " +
			"use the whole line of the control node's join-token file")
	}
	if fields[0] == "psc1" {
		return "", errors.New("cannot join with a control token: use the token in the control node's join-token file")
	}
	raw, err := hex.DecodeString(fields[3])
	if err != nil || len(raw) != sha256.Size || fields[0] != "psj1" {
		return "", errors.New("malformed join token: use the whole line of the control node's join-token file")
	}
	return hex.EncodeToString(raw), nil // normalized to lower case
}

// verifyPinned verifies a control node's certificate against the pinned CA, which must be in the presented
// chain.
func verifyPinned(state tls.ConnectionState, pin string) error {
	at := slices.IndexFunc(state.PeerCertificates, func(c *x509.Certificate) bool {
		sum := sha256.Sum256(c.Raw)
		return hex.EncodeToString(sum[:]) == pin
	})
	if at < 1 {
		return errors.New("the control node belongs to another cluster, or its CA was replaced after the token was created " +
			"(no CA matches the hash in the token)")
	}
	roots := x509.NewCertPool()
	roots.AddCert(state.PeerCertificates[at])
	// During a CA rotation, the chain includes the old CA cross-signed by the new one.
	if err := skew.Verify(state.PeerCertificates, roots, controlServerName, x509.ExtKeyUsageServerAuth, nil); err != nil {
		return fmt.Errorf("invalid control node certificate: %w", err)
	}
	return nil
}
