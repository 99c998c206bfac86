// Package audit defines the audit trail: its entries, the hash chain that links them, and its verification. It also
// carries the caller's identity in the context of a call.
//
// The package stores nothing: package store appends and keeps the entries, and package api begins notes. [Verify]
// detects entries that were changed, removed or inserted. To detect a completely rewritten chain, compare its head with
// a hash that was noted elsewhere.
//
// Order of calls: [Begin] → [Describe] during the call → [Note.Entry] for the write that stores the entry.
package audit

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"hash"
	"strings"
	"time"
)

// MaxEntries is the maximum length of a trail. Older entries are dropped; the last dropped one becomes the anchor.
const MaxEntries = 100_000

// Entry is one entry of the trail.
type Entry struct {
	// Sequence counts from 1, without gaps.
	Sequence uint64
	Time     time.Time
	// Actor is the caller's name, Role its role, and Address its network address.
	Actor, Role, Address string
	// Method is the called method, What describes its arguments, and Outcome is "done" or the reason of the failure. What ends
	// with the serial number of the caller's certificate: see [Entry.Certificate].
	Method, What, Outcome string
	// Previous is the hash of the previous entry, Hash that of this one.
	Previous, Hash [sha256.Size]byte
}

// Done is the outcome of a successful call.
const Done = "done"

// maxText bounds each text of an entry, in bytes.
const maxText = 512

// Check reports an entry that is too long.
func (e *Entry) Check() error {
	for name, text := range e.texts() {
		if len(text) > maxText {
			return fmt.Errorf("%s of an audit entry is longer than %d bytes", name, maxText)
		}
	}
	return nil
}

func (e *Entry) texts() map[string]string {
	return map[string]string{
		"the actor": e.Actor, "the role": e.Role, "the address": e.Address,
		"the method": e.Method, "what": e.What, "the outcome": e.Outcome,
	}
}

// sum returns the entry's hash over the previous hash and all fields. Each text follows its length, so that different
// entries have different input.
func (e *Entry) sum() (out [sha256.Size]byte) {
	h := sha256.New()
	h.Write([]byte("pyserve audit 1\n"))
	h.Write(e.Previous[:])
	writeNumber(h, e.Sequence)
	writeNumber(h, uint64(e.Time.Unix()))
	writeNumber(h, uint64(e.Time.Nanosecond()))
	for _, text := range []string{e.Actor, e.Role, e.Address, e.Method, e.What, e.Outcome} {
		writeNumber(h, uint64(len(text)))
		h.Write([]byte(text))
	}
	h.Sum(out[:0])
	return out
}

func writeNumber(h hash.Hash, n uint64) {
	h.Write(binary.BigEndian.AppendUint64(nil, n))
}

// Anchor identifies the entry before the first one of a trail: the last dropped entry, or the zero value.
type Anchor struct {
	Sequence uint64
	Hash     [sha256.Size]byte
}

// Trail is a chain of entries. Entries are appended and dropped, never modified, so the result of [Trail.Entries] stays
// valid. It is not safe for concurrent use.
type Trail struct {
	anchor  Anchor
	entries []Entry
}

// Restore returns a trail with these entries. It does not verify the chain: a broken trail is kept as evidence.
func Restore(anchor Anchor, entries []Entry) Trail { return Trail{anchor, entries} }

// Append adds an entry and sets its sequence and hashes.
func (t *Trail) Append(e Entry) {
	head := t.Head()
	e.Sequence, e.Previous = head.Sequence+1, head.Hash
	e.Hash = e.sum()
	t.entries = append(t.entries, e)
	if len(t.entries) > MaxEntries {
		t.anchor = Anchor{t.entries[0].Sequence, t.entries[0].Hash}
		t.entries = t.entries[1:]
	}
}

// Head returns the newest entry as an anchor.
func (t *Trail) Head() Anchor {
	if len(t.entries) == 0 {
		return t.anchor
	}
	last := t.entries[len(t.entries)-1]
	return Anchor{last.Sequence, last.Hash}
}

// Entries returns the entries, oldest first, and their anchor. Do not modify them.
func (t *Trail) Entries() (Anchor, []Entry) { return t.anchor, t.entries }

// BrokenError describes where a chain is broken.
type BrokenError struct {
	// Sequence is the first entry that does not match.
	Sequence uint64
	Reason   string
}

func (e *BrokenError) Error() string {
	return fmt.Sprintf("the audit trail is broken at entry %d: %s", e.Sequence, e.Reason)
}

// Verify checks that entries are an unbroken chain after the anchor. It fails with a [*BrokenError].
func Verify(anchor Anchor, entries []Entry) error {
	before := anchor
	for _, e := range entries {
		switch {
		case e.Sequence != before.Sequence+1:
			return &BrokenError{before.Sequence + 1, fmt.Sprintf("it is missing, entry %d follows entry %d", e.Sequence, before.Sequence)}
		case e.Previous != before.Hash:
			return &BrokenError{e.Sequence, "its previous hash is not the hash of the entry before it"}
		case e.Hash != e.sum():
			return &BrokenError{e.Sequence, "it was changed"}
		}
		before = Anchor{e.Sequence, e.Hash}
	}
	return nil
}

// Summary returns the outcome of an entry that stands for several refused calls, of which the last one had this outcome.
func Summary(calls int, outcome string) string {
	return clip(fmt.Sprintf("%d refused calls, the last one: %s", calls, outcome))
}

// certificateMark precedes the serial number in What. The number has no field of its own: controls of 0.1.0 would
// drop it, and compute another hash.
const certificateMark = "[certificate "

func withCertificate(what, serial string) string {
	if serial == "" {
		return what
	}
	mark := certificateMark + serial + "]"
	if what == "" {
		return mark
	}
	return clipTo(what, maxText-len(mark)-1) + " " + mark
}

// Certificate splits What into the description and the serial number of the caller's certificate, in hexadecimal. The number
// is empty for callers without a certificate, and in entries of older versions.
func (e *Entry) Certificate() (what, serial string) {
	at := strings.LastIndex(e.What, certificateMark)
	if at < 0 || !strings.HasSuffix(e.What, "]") {
		return e.What, ""
	}
	serial = strings.TrimSuffix(e.What[at+len(certificateMark):], "]")
	if _, err := hex.DecodeString(serial); err != nil {
		return e.What, ""
	}
	return strings.TrimSuffix(e.What[:at], " "), serial
}

// clip shortens a text and makes it valid UTF-8.
func clip(text string) string { return clipTo(text, maxText) }

func clipTo(text string, limit int) string {
	text = strings.ToValidUTF8(text, "\uFFFD")
	if len(text) <= limit {
		return text
	}
	return strings.ToValidUTF8(text[:limit-len("…")], "") + "…"
}
