package main

import (
	"fmt"
	"strings"
	"testing"
)

func TestBackupAndRestoreDoNotEchoSecrets(t *testing.T) {
	t.Chdir(t.TempDir())
	const key = "q83vEjRWeJq83vEj/RWeJq83vEjRWeJq83vEjRWeJ+A="
	_, sealKeyErr := readSealKey(key)
	_, backupErr := fetchBackup(t.Context(), fakeBackup{}, key)
	for name, err := range map[string]error{"--seal-key": sealKeyErr, "backup": backupErr, "restore": sendBackup(nil, key, nil)} {
		if got := fmt.Sprint(err); err == nil || strings.Contains(got, key[:16]) {
			t.Errorf("%s: got %q, want an error without the key", name, got)
		}
	}
}

func TestRestoreWarnsAboutAnOlderControlNode(t *testing.T) {
	messages, err := runRestore(t, &fakeRestore{}, nil)
	if want := "warning: the control node is older than 0.3.0"; !strings.Contains(messages, want) {
		t.Errorf("got %q, %v, want %q", messages, err, want)
	}
}
