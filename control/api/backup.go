package api

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"google.golang.org/grpc"

	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/audit"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

// Backup streams a backup of the store.
func (a *accessServer) Backup(_ *operatorv1.BackupRequest, stream grpc.ServerStreamingServer[operatorv1.BackupResponse]) error {
	w := bufio.NewWriterSize(backupWriter{stream}, partBytes)
	if err := a.control.Backups.Write(stream.Context(), w); err != nil {
		return err
	}
	return w.Flush()
}

type backupWriter struct {
	stream grpc.ServerStreamingServer[operatorv1.BackupResponse]
}

func (w backupWriter) Write(p []byte) (int, error) {
	for sent := 0; sent < len(p); {
		part := p[sent:min(sent+partBytes, len(p))]
		if err := w.stream.Send(&operatorv1.BackupResponse{Data: part}); err != nil {
			return sent, err
		}
		sent += len(part)
	}
	return len(p), nil
}

// Restore receives a backup, replies with the restore plan, and restores the backup once the caller confirms.
func (a *accessServer) Restore(stream grpc.BidiStreamingServer[operatorv1.RestoreRequest, operatorv1.RestoreResponse]) error {
	file, err := a.control.Backups.TempFile()
	if err != nil {
		return err
	}
	defer file.Close()
	size, sealKey, err := receiveBackup(stream, file, control.MaxBackupBytes+a.control.Sites.MaxBytes())
	if err != nil {
		return err
	}
	ctx := stream.Context()
	restoration, plan, err := a.control.Backups.Read(ctx, file, size, sealKey)
	if err != nil {
		return err
	}
	if err := stream.Send(&operatorv1.RestoreResponse{Message: &operatorv1.RestoreResponse_Plan{Plan: plan}}); err != nil {
		return err
	}
	m, err := stream.Recv()
	switch {
	case errors.Is(err, io.EOF):
		audit.Skip(ctx) // the caller only wanted the plan
		return nil
	case err != nil:
		return err
	case m.GetConfirmation() == nil:
		return fmt.Errorf("expected a confirmation after the restore plan: %w", errMalformed)
	}

	restore := a.control.Backups.Restore
	if m.GetConfirmation().GetTest() {
		restore = a.control.Backups.RestoreCopy
	}
	result, err := restore(ctx, restoration)
	if err != nil {
		return err
	}
	return stream.Send(&operatorv1.RestoreResponse{Message: &operatorv1.RestoreResponse_Result{Result: result}})
}

// TakeOver puts a restored cluster in charge.
func (a *accessServer) TakeOver(ctx context.Context, _ *operatorv1.TakeOverRequest) (*operatorv1.TakeOverResponse, error) {
	changed, err := a.control.Standby.TakeOver(ctx)
	return &operatorv1.TakeOverResponse{Changed: changed}, err
}

func receiveBackup(
	stream grpc.BidiStreamingServer[operatorv1.RestoreRequest, operatorv1.RestoreResponse], file *os.File, limit int64,
) (size int64, sealKey []byte, err error) {
	for {
		m, err := stream.Recv()
		if err != nil {
			return 0, nil, err
		}
		part := m.GetPart()
		if part == nil {
			return 0, nil, fmt.Errorf("expected backup data before any other message: %w", errMalformed)
		}
		if size += int64(len(part.GetData())); size > limit {
			return 0, nil, fmt.Errorf("backup exceeds %d MiB: %w", limit>>20, errTooLarge)
		}
		if _, err := file.Write(part.GetData()); err != nil {
			return 0, nil, fmt.Errorf("write backup to disk: %w", err)
		}
		if len(part.GetSealKey()) > 0 {
			sealKey = part.GetSealKey()
		}
		if part.GetLast() {
			return size, sealKey, nil
		}
	}
}
