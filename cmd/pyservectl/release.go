package main

import (
	"github.com/spf13/cobra"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func newReleaseCommand(s *settings) *cobra.Command {
	rotate := &cobra.Command{
		Use:   "rotate",
		Short: "Replace the revision signing key",
		Long: `Replace the revision signing key, identity/release.key in each control node's data directory. The
key also signs the nodes' gossip vouchers. Traffic is not affected.

The rotation has three steps: all members start trusting the new key, control nodes start signing
with it, and the old key is distrusted. Each step waits for every control node and connected node,
and up to 30 seconds for recently disconnected nodes. Other nodes receive the key when they
reconnect.

The command returns when no connected node trusts the old key. If it is interrupted, the rotation
continues; run it again to follow the progress.

If the first step is stuck because a member cannot receive the key, --cancel withdraws it.`,
		Example: `  pyservectl release rotate
  pyservectl release status
  pyservectl release rotate --cancel`,
	}
	status := &cobra.Command{Use: "status", Short: "Show the revision signing key and the members not yet trusting it", Example: "  pyservectl release status"}
	texts := keyTexts{
		uses: "revisions are signed with", replaces: " for revisions",
		pendingControls: waitsForControls,
		pendingNodes:    waitsForNodes,
		away:            "these nodes are disconnected and will receive the key when they reconnect",
	}
	keyRotation(s, texts,
		callToRotate(rotate, operatorv1.AccessClient.RotateReleaseKey),
		callForKey(operatorv1.AccessClient.GetReleaseKey),
		callForKey(operatorv1.AccessClient.CancelReleaseKey),
	).register(s, rotate, status, "withdraw the new key; possible only while it is being distributed")
	return group("release", "Rotate the revision signing key", "  pyservectl release rotate\n  pyservectl release status", rotate, status)
}
