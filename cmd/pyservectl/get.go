package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// getter fetches the named objects of one kind, or all of them if names is empty.
type getter func(ctx context.Context, f format, c *client, names []string) (view, error)

func newGetCommand(s *settings) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "get config|routes|backends|certificates|nodes|controls|listeners",
		Short: "Show the active config and its objects",
		Example: `  pyservectl get config > running.yaml
  pyservectl get backends -w
  pyservectl get node n1
  pyservectl get routes -o json`,
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			return errors.New("get requires a subcommand: config, routes, backends, certificates, nodes, controls or listeners")
		},
	}
	cmd.AddCommand(newGetConfigCommand(s))
	allNodes := false
	nodes := func(ctx context.Context, f format, c *client, names []string) (view, error) {
		return getNodes(ctx, f, c, names, allNodes)
	}
	for _, kind := range []struct {
		name, singular, short string
		get                   getter
		complete              completion
	}{
		{"routes", "route", "Show the active routes", getRoutes, routeNames},
		{"backends", "backend", "Show the backends and their health", getBackends, backendAddresses},
		{"certificates", "certificate", "Show the certificates that nodes serve", getCertificates, certificateNames},
		{"nodes", "node", "Show the nodes", nodes, nodeNames},
		{"controls", "control", "Show the control nodes", getControls, controlNames},
		{"listeners", "listener", "Show the addresses that nodes listen on", getListeners, listenerNames},
	} {
		sub := &cobra.Command{
			Use: kind.name + " [NAME...]", Aliases: []string{kind.singular}, Short: kind.short,
			Example:           fmt.Sprintf("  pyservectl get %s -w\n  pyservectl get %[1]s -o json", kind.name),
			ValidArgsFunction: s.completeMany(kind.complete),
		}
		s.runGetter(sub, kind.get)
		if kind.name == "nodes" {
			sub.Flags().BoolVar(&allNodes, "all", false, "also show nodes that disconnected long ago")
		}
		cmd.AddCommand(sub)
	}
	return cmd
}

func newGetConfigCommand(s *settings) *cobra.Command {
	revision := uint64(0)
	cmd := &cobra.Command{
		Use:   "config",
		Short: "Print the config of the active or an earlier revision",
		Example: `  pyservectl get config > running.yaml
  pyservectl get config --revision 7`,
		Args: cobra.NoArgs,
	}
	s.runGetter(cmd, func(ctx context.Context, _ format, c *client, _ []string) (view, error) {
		return getConfig(ctx, c, revision)
	})
	cmd.Flags().Uint64Var(&revision, "revision", 0, "revision to print (default: the active revision)")
	s.completeFlag(cmd, "revision", revisions)
	return cmd
}

// runGetter makes cmd print the result of get, once or, with -w, on every change.
func (s *settings) runGetter(cmd *cobra.Command, get getter) {
	watch := false
	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "keep watching until interrupted")
	cmd.RunE = func(cmd *cobra.Command, names []string) error {
		if watch {
			return s.watch(cmd, get, names)
		}
		return s.withClient(cmd, func(ctx context.Context, c *client) error {
			v, err := get(ctx, s.output, c, names)
			if errors.As(err, new(notFoundError)) {
				fmt.Fprintln(cmd.ErrOrStderr(), "pyservectl:", err)
				return errNo
			}
			if err != nil {
				return err
			}
			return s.output.show(cmd.OutOrStdout(), v)
		})
	}
}

// watchInterval is how often get -w polls.
const watchInterval = time.Second

// watch prints the result of get whenever it changes. A terminal is redrawn on every poll to update ages.
func (s *settings) watch(cmd *cobra.Command, get getter, names []string) error {
	defer endWithReader(cmd)()
	var shown []byte
	out := cmd.OutOrStdout()
	return s.dialer.keepConnected(cmd.Context(), cmd.ErrOrStderr(), func(c *client) error {
		for {
			ctx, cancel := s.dialer.withTimeout(cmd.Context())
			v, err := get(ctx, s.output, c, names)
			cancel()
			if cmd.Context().Err() != nil {
				return nil
			}
			if err != nil {
				return err
			}
			value, err := json.Marshal(v.value)
			if err != nil {
				return err
			}
			if canRedraw(out) || !bytes.Equal(value, shown) {
				s.output.startScreen(out, shown == nil)
				if err := s.output.show(out, v); err != nil {
					return err
				}
				shown = value
			}
			select {
			case <-time.After(watchInterval):
			case <-cmd.Context().Done():
				return nil
			}
		}
	})
}

// notFoundError is returned if no object has a requested name. The exit code is 1.
type notFoundError struct{ kind, name string }

func (e notFoundError) Error() string { return fmt.Sprintf("there is no %s %q", e.kind, e.name) }

// selectByName returns the items with one of the names, or all items if there are no names.
func selectByName[T any](kind string, items []T, names []string, has func(T, string) bool) ([]T, error) {
	if len(names) == 0 {
		return items, nil
	}
	for _, name := range names {
		if !slices.ContainsFunc(items, func(item T) bool { return has(item, name) }) {
			return nil, notFoundError{kind, name}
		}
	}
	return slices.DeleteFunc(items, func(item T) bool {
		return !slices.ContainsFunc(names, func(name string) bool { return has(item, name) })
	}), nil
}

// withClient connects to a control node and calls run, all within --timeout.
func (s *settings) withClient(cmd *cobra.Command, run func(context.Context, *client) error) error {
	ctx, cancel := s.dialer.withTimeout(cmd.Context())
	defer cancel()
	c, err := s.dialer.connect(ctx, cmd.ErrOrStderr())
	if err != nil {
		return err
	}
	defer c.close()
	return run(ctx, c)
}

// receiveAll calls take for each message until the stream ends.
func receiveAll[M any](stream grpc.ServerStreamingClient[M], err error, take func(*M)) error {
	if err != nil {
		return rpcError(err)
	}
	for {
		m, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return rpcError(err)
		}
		take(m)
	}
}

func getConfig(ctx context.Context, c *client, wanted uint64) (view, error) {
	var document bytes.Buffer
	var revision uint64
	var digest string
	stream, err := c.GetConfig(ctx, &operatorv1.GetConfigRequest{Revision: wanted})
	err = receiveAll(stream, err, func(m *operatorv1.GetConfigResponse) {
		if m.GetRevision() > 0 {
			revision, digest = m.GetRevision(), m.GetDigest()
		}
		document.Write(m.GetData())
	})
	if err != nil {
		return view{}, err
	}
	if revision == 0 {
		return view{}, errors.New("nothing was applied yet")
	}
	return view{
		value: map[string]any{"revision": revision, "digest": digest, "document": document.String()},
		names: []string{strconv.FormatUint(revision, 10)},
		text: func(out io.Writer) error {
			_, err := out.Write(document.Bytes())
			return err
		},
	}, nil
}
