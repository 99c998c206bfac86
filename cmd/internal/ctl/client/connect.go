// Package client connects pyservectl to a cluster. It handles context files, control node discovery, failover
// and connection errors. Callers make the RPCs.
package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cmd/internal/arguments"
	"github.com/pyserve/pyserve/cmd/internal/variables"
	"github.com/pyserve/pyserve/control/identity"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Dialer finds and connects to the cluster's control nodes. It caches their addresses, so it is not safe for
// concurrent use; give each goroutine its own copy.
type Dialer struct {
	ContextFile string        // path of the context file; empty selects the default
	Controls    []string      // overrides the context's endpoints
	Timeout     time.Duration // bounds connecting and each call
	ReadOnly    bool          // whether a node may be used instead of a control node
	Team        string        // if set, every call is confined to this team

	root          string // replaces the file system's root in tests
	usingNode     bool
	knownControls []string // control node addresses reported by the server
	lastFailed    string   // address of the last lost connection

	pipedContext func() (*identity.Context, error) // nil if the context is a regular file
}

// WithTimeout returns a context that expires after the timeout.
func (d *Dialer) WithTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, d.Timeout)
}

// contextData is the environment variable that holds the content of a context file.
const contextData = "PYSERVE_CONTEXT_DATA"

// contextFile returns the context's source: --context, PYSERVE_CONTEXT_DATA, PYSERVE_CONTEXT, or the first default
// path that exists.
func (d *Dialer) contextFile(warnings io.Writer) (string, error) {
	if d.ContextFile != "" {
		return d.ContextFile, nil
	}
	named := os.Getenv("PYSERVE_CONTEXT")
	if named != "" && os.Getenv(contextData) != "" {
		fmt.Fprintf(warnings, "warning: PYSERVE_CONTEXT is ignored because %s is set\n", contextData)
	} else if named != "" {
		return named, arguments.CheckInput("PYSERVE_CONTEXT", named)
	}
	if data, ok := os.LookupEnv(contextData); ok {
		// An empty value is an error, since falling back to a default context could select another cluster.
		d.pipedContext = func() (*identity.Context, error) { return identity.ContextFromText(contextData, data) }
		return contextData, nil
	}
	for _, v := range variables.FindMisspelled(os.Environ(), []string{"CONTEXT", "CONTEXT_DATA"}) {
		fmt.Fprintf(warnings, "warning: ignoring unknown environment variable %s; did you mean %s?\n", v.Name, v.Similar)
	}
	var places []string
	if home, err := os.UserHomeDir(); err == nil {
		places = append(places, filepath.Join(home, ".pyserve", "admin.yaml"))
	}
	places = append(places, filepath.Join("data", "control", "admin.yaml"))
	for _, place := range places {
		if _, err := os.Stat(place); !errors.Is(err, fs.ErrNotExist) {
			return place, nil
		}
	}
	if found, err := installedContext(cmp.Or(d.root, "/")); found != "" || err != nil {
		return found, err
	}
	return "", fmt.Errorf("no context file found: pass admin.yaml from a control node's --data-dir with --context "+
		"FILE or PYSERVE_CONTEXT, or copy it to %s", places[0])
}

// Admin contexts of pyserve run and pyserve control, in the packaged services and in the container image.
var (
	serviceContexts = []string{"var/lib/pyserve/run/control/admin.yaml", "var/lib/pyserve/control/admin.yaml"}
	imageContexts   = []string{"data/admin.yaml", "data/control/admin.yaml"}
)

// installedContext returns the admin context of this machine's service or container, or "". Several
// are an error, since they may belong to different clusters, except that /data/admin.yaml takes
// precedence within the image: released images select it through PYSERVE_CONTEXT.
func installedContext(root string) (string, error) {
	var found, denied []string
	for _, name := range slices.Concat(serviceContexts, imageContexts) {
		path := filepath.Join(root, name)
		switch _, err := os.Stat(path); {
		case err == nil:
			found = append(found, path)
		case errors.Is(err, fs.ErrPermission) && slices.Contains(serviceContexts, name):
			denied = append(denied, path)
		}
		if name == imageContexts[0] && slices.Contains(found, path) {
			break
		}
	}

	switch {
	case len(found) > 1:
		return "", fmt.Errorf("found the context files %s: choose one with --context FILE or PYSERVE_CONTEXT",
			strings.Join(found, " and "))
	case len(found) == 1:
		return found[0], nil
	case len(denied) > 0:
		return "", fmt.Errorf("no permission to read %s: use sudo, or pass another context with --context FILE or "+
			"PYSERVE_CONTEXT", strings.Join(denied, " or "))
	}
	return "", nil
}

// loadContext loads the context from file. A regular file is reread for each connection, so that long-running
// commands pick up a renewed context.
func (d *Dialer) loadContext(file string) (*identity.Context, error) {
	if d.pipedContext == nil {
		if info, err := os.Stat(file); err != nil || info.Mode().IsRegular() {
			return identity.LoadContext(file)
		}
		d.pipedContext = sync.OnceValues(func() (*identity.Context, error) { return identity.LoadContext(file) })
	}
	return d.pipedContext()
}

// Connect loads the context and connects to the first control node that responds. It sends nothing until
// the server has authenticated as a member of the cluster. Read-only commands also accept a node's gossip
// address.
func (d *Dialer) Connect(ctx context.Context, warnings io.Writer) (*Conn, error) {
	file, err := d.contextFile(warnings)
	if err != nil {
		return nil, err
	}
	operator, err := d.loadContext(file)
	if err != nil {
		return nil, err
	}
	for _, warning := range operator.Warnings {
		fmt.Fprintln(warnings, "warning:", warning)
	}
	tlsConfig, err := operator.ReaderTLS() // the server may be a node; the first call sends no secrets
	if err != nil {
		return nil, err
	}
	found := search{
		Dialer: d, warnings: warnings, file: file, tls: tlsConfig, remaining: d.addresses(operator.Endpoints),
		tried: map[string]bool{},
	}
	c, err := found.run(ctx)
	if err != nil {
		return nil, err
	}
	c.Context, c.ContextSource, c.Member = operator, file, operator.Team() != ""
	if err := d.checkTeam(ctx, c); err != nil {
		c.Close()
		return nil, err
	}
	if fresh := d.updatedEndpoints(operator.Endpoints, c.Address); fresh != nil && d.pipedContext == nil {
		// Ignore the error: a read-only context, such as a mounted secret, still works.
		_ = identity.SaveEndpoints(file, fresh)
	}
	return c, nil
}

// controlRequiredError is returned when a command that requires a control node reaches a node.
type controlRequiredError struct{ address string }

func (e controlRequiredError) Error() string {
	return fmt.Sprintf("%s is a node, but this command requires a control node: pass its address with --control. "+
		"Nodes support only status, get routes, get backends, get nodes, get controls, why and top", e.address)
}

// checkServer returns an error if the server is a node and the command requires a control node.
func (d *Dialer) checkServer(address string, server peer.Peer, warnings io.Writer) error {
	secured, ok := server.AuthInfo.(credentials.TLSInfo)
	if !ok || !identity.IsNode(secured.State) {
		return nil
	}
	if !d.ReadOnly {
		return controlRequiredError{address}
	}
	if !d.usingNode {
		d.usingNode = true
		fmt.Fprintf(warnings, "using the node at %s; the state of other members comes from gossip\n", address)
	}
	return nil
}

// addresses returns the addresses to try, in order: --control or the context's endpoints, then discovered
// control nodes. The address that failed most recently comes last.
func (d *Dialer) addresses(endpoints []string) []string {
	if len(d.Controls) > 0 {
		endpoints = d.Controls
	}
	all := slices.Clone(endpoints)
	for _, address := range d.knownControls {
		if !slices.Contains(all, address) {
			all = append(all, address)
		}
	}
	if at := slices.Index(all, d.lastFailed); at >= 0 {
		all = append(slices.Delete(all, at, at+1), d.lastFailed)
	}
	return all
}

func (d *Dialer) rememberControls(controls []*operatorv1.ControlSummary) {
	d.knownControls = nil
	for _, c := range controls {
		if c.GetAddress() != "" {
			d.knownControls = append(d.knownControls, c.GetAddress())
		}
	}
}

// maxEndpoints limits a context's endpoints: up to five control nodes, plus addresses added by the user.
const maxEndpoints = 16

// updatedEndpoints returns the context's new endpoint list after a successful connection, or nil if the list is
// up to date. Endpoints that the cluster did not report are kept at the end, because they may belong to a tunnel
// or VPN that is only temporarily down.
func (d *Dialer) updatedEndpoints(endpoints []string, responded string) []string {
	if d.usingNode {
		return nil
	}
	complete := !slices.ContainsFunc(d.knownControls, func(address string) bool { return !slices.Contains(endpoints, address) })
	if complete && (len(d.Controls) > 0 || endpoints[0] == responded) {
		return nil
	}
	var fresh []string
	add := func(address string) {
		if !slices.Contains(fresh, address) && len(fresh) < maxEndpoints {
			fresh = append(fresh, address)
		}
	}
	if len(d.Controls) == 0 {
		add(responded)
	}
	for _, address := range d.knownControls {
		add(address)
	}
	for _, address := range endpoints {
		add(address)
	}
	return fresh
}

// ConnectionError means that the connection was lost before the response, or that the control node lost its
// leadership. Idempotent calls can be retried.
type ConnectionError struct{ Reason string }

func (e ConnectionError) Error() string {
	return "lost the connection to the control node: " + e.Reason
}

// CanFailOver reports whether more than one control node is known.
func (d *Dialer) CanFailOver() bool { return len(d.knownControls) > 1 }

const retryDelay = 100 * time.Millisecond

// Retry makes an idempotent call, failing over to other control nodes on connection errors.
func (d *Dialer) Retry(ctx context.Context, warnings io.Writer, call func(*Conn) error) error {
	for again := false; ; again = true {
		c, err := d.Connect(ctx, warnings)
		if err != nil && !again {
			return err
		}
		if err == nil {
			err = call(c)
			c.Close()
			if !errors.As(err, new(ConnectionError)) || !d.CanFailOver() {
				return err
			}
			d.lastFailed = c.Address
			fmt.Fprintf(warnings, "%v; retrying with another control node\n", err)
		}
		timer := time.NewTimer(retryDelay)
		select {
		case <-timer.C:
		case <-ctx.Done():
			timer.Stop()
			return err
		}
	}
}

// RefusedError means that the server denied a call or does not implement it. The caller names the command.
type RefusedError struct{ Reason string }

func (e RefusedError) Error() string { return e.Reason }

// RPCError strips the gRPC prefix from an error, and converts it to a ConnectionError or RefusedError if it is one.
func RPCError(err error) error {
	s, ok := status.FromError(err)
	if !ok || err == nil {
		return err
	}
	switch s.Code() {
	case codes.Unavailable:
		return ConnectionError{s.Message()}
	case codes.Unimplemented:
		return RefusedError{"this command requires a newer control node"}
	case codes.PermissionDenied:
		for _, detail := range s.Details() { // control nodes before 0.4.0 name the role only in the message
			if _, ok := detail.(*operatorv1.MissingRole); ok {
				return RefusedError{s.Message() +
					"; an admin can create a context with that role: pyservectl context create"}
			}
		}
		return RefusedError{s.Message()}
	}
	return errors.New(s.Message())
}
