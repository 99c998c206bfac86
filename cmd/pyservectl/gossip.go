package main

import (
	"github.com/spf13/cobra"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func newGossipCommand(s *settings) *cobra.Command {
	rotate := &cobra.Command{
		Use:   "rotate",
		Short: "Replace the gossip encryption key",
		Long: `Replace the gossip encryption key, without affecting traffic or membership.

The rotation has three steps: the new key is distributed, all members switch to it, and the old key
is removed. Each step waits for every control node and connected node, and up to 30 seconds for
recently disconnected nodes. Other nodes receive the key when they reconnect.

The command returns when the old key has been removed. If it is interrupted, the rotation continues;
run it again to follow the progress.

If the first step is stuck because a member cannot receive the key, --cancel withdraws it. No member
encrypts with the new key before the second step.`,
		Example: `  pyservectl gossip rotate
  pyservectl gossip status
  pyservectl gossip rotate --cancel`,
	}
	status := &cobra.Command{Use: "status", Short: "Show the gossip encryption key and the members not yet using it", Example: "  pyservectl gossip status"}
	texts := keyTexts{
		uses: "gossip is encrypted with", replaces: " in gossip",
		pendingControls: waitsForControls,
		pendingNodes:    waitsForNodes,
		away:            "these nodes are disconnected and will receive the key when they reconnect",
	}
	keyRotation(s, texts,
		callToRotate(rotate, operatorv1.AccessClient.RotateGossipKey),
		callForKey(operatorv1.AccessClient.GetGossipKey),
		callForKey(operatorv1.AccessClient.CancelGossipKey),
	).register(s, rotate, status, "withdraw the new key; possible only while it is being distributed")
	return group("gossip", "Rotate the gossip encryption key", "  pyservectl gossip rotate\n  pyservectl gossip status", rotate, status)
}
