package store

import (
	"bytes"
	"compress/flate"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"

	"google.golang.org/protobuf/proto"

	"github.com/pyserve/pyserve/config/bundle"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	storev1 "github.com/pyserve/pyserve/proto/pyserve/store/v1"
)

// maxCommandBytes is the command size limit. It allows for the largest bundle plus the largest config file.
const maxCommandBytes = 2 * bundle.MaxBytes

// errTooNew means that a newer version wrote the data. Skipping the command would make this replica diverge.
var errTooNew = errors.New("written by a newer version of pyserve; " +
	"install that version and restart this control node; its data is intact")

// encodeCommand encodes and encrypts a command, which may contain private keys. Encryption also serves as the
// checksum that raft's log lacks: a flipped bit must halt this replica rather than look like a rejected
// command.
func (k *sealer) encodeCommand(c *storev1.Command) ([]byte, error) {
	c.Version = k.versions.of(c)
	buf := make([]byte, commandHead, commandHead+proto.Size(c)+tagBytes)
	buf, err := proto.MarshalOptions{Deterministic: true}.MarshalAppend(buf, c)
	if err != nil {
		return nil, fmt.Errorf("encode command: %w", err)
	}
	if len(buf) > maxCommandBytes {
		return nil, fmt.Errorf("command too large: %d MiB (limit %d MiB)", len(buf)>>20, maxCommandBytes>>20)
	}
	return k.seal(buf), nil
}

// decodeCommand is the inverse of encodeCommand. After any error, the log cannot be applied further.
func (k *sealer) decodeCommand(data []byte) (*storev1.Command, error) {
	if len(data) > maxCommandBytes+tagBytes {
		return nil, fmt.Errorf("corrupt command: too large (%d bytes)", len(data))
	}
	plain, err := k.open(data)
	if err != nil {
		return nil, err
	}
	return parseCommand(plain, k.versions.highest)
}

func parseCommand(plain []byte, highest uint32) (*storev1.Command, error) {
	c := &storev1.Command{}
	if err := proto.Unmarshal(plain, c); err != nil {
		return nil, fmt.Errorf("corrupt command: %w", err)
	}
	if c.GetVersion() > highest {
		return nil, fmt.Errorf("%w (command version %d, highest supported %d)", errTooNew, c.GetVersion(), highest)
	}
	if c.GetVersion() == 0 || c.GetAction() == nil {
		return nil, errors.New("corrupt command: unknown action")
	}
	return c, nil
}

// newCommit returns the command that applies delta to the active bundle. It omits resource bodies that the state
// already holds, so that a small change yields a small command.
func newCommit(revision *storev1.Revision, document []byte, delta bundle.Delta, held func(sum) bool) (*storev1.CommitRevision, error) {
	packed, err := compress(document)
	if err != nil {
		return nil, err
	}
	c := &storev1.CommitRevision{Revision: revision, Document: packed, Removed: keysTo(delta.Removed)}
	supplied := map[sum]bool{}
	for _, r := range delta.Upserted {
		h := sha256.Sum256(r.Body)
		c.Upserted = append(c.Upserted, reference(r, h))
		if !supplied[h] && !held(h) {
			supplied[h] = true
			c.Bodies = append(c.Bodies, r.Body)
		}
	}
	return c, nil
}

func reference(r bundle.Resource, h sum) *storev1.ResourceReference {
	return &storev1.ResourceReference{Kind: string(r.Kind), Name: r.Name, Sha256: h[:]}
}

func keysTo(keys []bundle.Key) []*fleetv1.ResourceKey {
	out := make([]*fleetv1.ResourceKey, 0, len(keys))
	for _, k := range keys {
		out = append(out, &fleetv1.ResourceKey{Kind: string(k.Kind), Name: k.Name})
	}
	return out
}

// compress compresses a config file, typically to a tenth of its size. This matters because 200 config files
// are retained.
func compress(document []byte) ([]byte, error) {
	if len(document) > MaxDocumentBytes {
		return nil, fmt.Errorf("config file too large: %d bytes (limit %d)", len(document), MaxDocumentBytes)
	}
	if len(document) == 0 {
		return nil, nil
	}
	var out bytes.Buffer
	w, err := flate.NewWriter(&out, flate.BestSpeed)
	if err != nil {
		return nil, err
	}
	if _, err := w.Write(document); err != nil {
		return nil, err
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	return out.Bytes(), nil
}

func decompress(compressed []byte) ([]byte, error) {
	if len(compressed) == 0 {
		return nil, nil
	}
	r := flate.NewReader(bytes.NewReader(compressed))
	document, err := io.ReadAll(io.LimitReader(r, MaxDocumentBytes+1))
	if err != nil {
		return nil, fmt.Errorf("decompress config file: %w", err)
	}
	if len(document) > MaxDocumentBytes {
		return nil, fmt.Errorf("config file exceeds %d bytes", MaxDocumentBytes)
	}
	return document, nil
}
