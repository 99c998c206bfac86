package main

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// keyTexts holds the status messages for one of the cluster's keys.
type keyTexts struct {
	// uses precedes the current key: "gossip is encrypted with".
	uses string
	// replaces follows the two key IDs in the second step. It may be empty.
	replaces string
	// pendingNodes, pendingControls and away precede the names of members. unfinished replaces pendingControls after the last step.
	pendingNodes, pendingControls, away, unfinished string
}

// Messages that precede the names of pending members.
const (
	waitsForControls = "waiting for these control nodes; start any that are stopped, or remove them with pyservectl control remove"
	waitsForNodes    = "waiting for these nodes, for at most 30 s if they have disconnected; a connected node that is stuck may have a full disk or an older version"
)

// keySummary is a key's state in the operator API. Keys used by nodes also have GetPendingNodes and
// GetAwayNodes.
type keySummary interface {
	GetKey() string
	GetOldKey() string
	GetNewKey() string
	GetStage() string
	GetSince() *timestamppb.Timestamp
	GetPendingControls() []string
}

// keyOutput is the state of a key, and the JSON output of the commands.
type keyOutput struct {
	Key             string   `json:"key"`
	Old             string   `json:"old_key"`
	New             string   `json:"new_key"`
	Stage           string   `json:"stage"`
	Since           string   `json:"since"`
	PendingNodes    []string `json:"pending_nodes"`
	PendingControls []string `json:"pending_controls"`
	Away            []string `json:"away_nodes"`
}

func newKeyOutput(m keySummary) keyOutput {
	k := keyOutput{
		Key: m.GetKey(), Old: m.GetOldKey(), New: m.GetNewKey(), Stage: m.GetStage(),
		PendingNodes: []string{}, PendingControls: output.OrEmpty(m.GetPendingControls()), Away: []string{},
	}
	if m.GetSince() != nil {
		k.Since = m.GetSince().AsTime().Format(time.RFC3339)
	}
	if nodes, ok := m.(interface {
		GetPendingNodes() []string
		GetAwayNodes() []string
	}); ok {
		k.PendingNodes, k.Away = output.OrEmpty(nodes.GetPendingNodes()), output.OrEmpty(nodes.GetAwayNodes())
	}
	return k
}

// settled reports whether the cluster has a single key that every reachable member uses.
func (k keyOutput) settled() bool {
	return k.Stage == "settled" && len(k.PendingNodes)+len(k.PendingControls) == 0
}

// keyCall is a call that returns the state of a key.
type keyCall = func(context.Context, operatorv1.AccessClient) (keyOutput, error)

// callForKey adapts an operator API method to a keyCall.
func callForKey[Request any, Summary keySummary, Response interface{ GetKey() Summary }](
	method func(operatorv1.AccessClient, context.Context, *Request, ...grpc.CallOption) (Response, error),
) keyCall {
	return func(ctx context.Context, c operatorv1.AccessClient) (keyOutput, error) {
		response, err := method(c, ctx, new(Request))
		if err != nil {
			return keyOutput{}, err
		}
		return newKeyOutput(response.GetKey()), nil
	}
}

// callToRotate is callForKey for the method that starts a rotation. It prints a note on standard error if a rotation is already
// running.
func callToRotate[Request any, Summary keySummary, Response interface {
	GetKey() Summary
	GetRunning() bool
}](cmd *cobra.Command, method func(operatorv1.AccessClient, context.Context, *Request, ...grpc.CallOption) (Response, error)) keyCall {
	return func(ctx context.Context, c operatorv1.AccessClient) (keyOutput, error) {
		response, err := method(c, ctx, new(Request))
		if err != nil {
			return keyOutput{}, err
		}
		if response.GetRunning() {
			fmt.Fprintln(cmd.ErrOrStderr(), "a rotation is already running; watching it")
		}
		return newKeyOutput(response.GetKey()), nil
	}
}

// keyRotation returns the rotation of a key. Canceling does not wait for members to drop the new key: it is
// unused, and the member that blocked the rotation would block the wait too.
func keyRotation(s *settings, texts keyTexts, rotate, get, cancel keyCall) rotation[keyOutput] {
	return rotation[keyOutput]{
		start: rotate, get: get, end: cancel, endFlag: "cancel", settled: keyOutput.settled,
		print: func(out io.Writer, k keyOutput) error {
			return s.printRotation(out, k, k.Key, func() error { return k.table(out, texts) })
		},
	}
}

func (k keyOutput) table(out io.Writer, texts keyTexts) (err error) {
	line := func(format string, args ...any) {
		if err == nil {
			_, err = fmt.Fprintf(out, format+"\n", args...)
		}
	}
	names := func(text string, names []string) {
		if len(names) > 0 {
			line("%s: %s", text, output.Printable(strings.Join(names, ", ")))
		}
	}
	since := ""
	if k.Since != "" {
		since = " since " + k.Since
	}
	pendingControls := texts.pendingControls
	switch k.Stage {
	case "install":
		line("%s key %s; key %s is being distributed%s", texts.uses, k.Key, k.New, since)
	case "use":
		line("key %s is replacing key %s%s%s", k.Key, k.Old, texts.replaces, since)
	default:
		line("%s key %s%s", texts.uses, k.Key, since)
		if texts.unfinished != "" {
			pendingControls = texts.unfinished
		}
	}
	names(pendingControls, k.PendingControls)
	names(texts.pendingNodes, k.PendingNodes)
	names(texts.away, k.Away)
	return err
}
