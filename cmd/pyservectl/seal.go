package main

import (
	"github.com/spf13/cobra"

	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

func newSealCommand(s *settings) *cobra.Command {
	rotate := &cobra.Command{
		Use:   "rotate",
		Short: "Replace the storage encryption key",
		Long: `Replace the storage encryption key, identity/seal.key in each control node's data directory. The key
also encrypts backups. Nodes and traffic are not affected.

The rotation has three steps: the new key is distributed, all control nodes switch to it, and each
re-encrypts its stored data and removes the old key. Every control node must be running.

The command returns when no control node needs the old key. If it is interrupted, the rotation
continues; run it again to follow the progress.

Afterwards, back up a control node's identity directory again. Earlier backups need the old
seal.key, so keep it with them; see "pyservectl restore --seal-key".

If the first step is stuck because a control node cannot receive the key, --cancel withdraws it.`,
		Example: `  pyservectl seal rotate
  pyservectl seal status
  pyservectl seal rotate --cancel`,
	}
	status := &cobra.Command{Use: "status", Short: "Show the storage encryption key and the control nodes not yet using it", Example: "  pyservectl seal status"}
	texts := keyTexts{
		uses:            "storage is encrypted with",
		pendingControls: waitsForControls,
		unfinished:      "these control nodes still have data to re-encrypt, and must be running to do so",
	}
	keyRotation(s, texts,
		callToRotate(rotate, operatorv1.AccessClient.RotateSealKey),
		callForKey(operatorv1.AccessClient.GetSealKey),
		callForKey(operatorv1.AccessClient.CancelSealKey),
	).register(s, rotate, status, "withdraw the new key; possible only while it is being distributed")
	return group("seal", "Rotate the storage encryption key", "  pyservectl seal rotate\n  pyservectl seal status", rotate, status)
}
