// Package upload uploads a config and its static sites to a control node, and reports progress.
package upload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/pyserve/pyserve/cluster/sitestore"
	"github.com/pyserve/pyserve/cmd/internal/ctl/client"
	"github.com/pyserve/pyserve/cmd/internal/ctl/output"
	"github.com/pyserve/pyserve/cmd/internal/terminal"
	"github.com/pyserve/pyserve/config/site"
	sitev1 "github.com/pyserve/pyserve/proto/pyserve/site/v1"
)

// ErrRefused indicates that the control node cannot store a site. It is always wrapped.
var ErrRefused = errors.New("nothing was changed")

// Site uploads the files in d that the control node lacks. It calls alive whenever the upload makes progress.
func Site(ctx context.Context, c sitev1.SitesClient, name string, d *site.Dir, alive func(), out io.Writer) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p := &progress{out: out, name: output.Printable(name), terminal: output.IsTerminal(out), shown: time.Now()}
	err := send(ctx, c, d, p, alive)
	p.clear()
	switch code := status.Code(err); {
	case err == nil:
		p.finish(len(d.Manifest.Files))
		return nil
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case code == codes.Unimplemented:
		return fmt.Errorf("`files` requires version 0.3.0 on every control node; %w", ErrRefused)
	case code == codes.InvalidArgument && slices.ContainsFunc(d.Manifest.Files, isHidden): // 0.3.0 rejects such a manifest
		return fmt.Errorf("`files.allow_hidden` requires version 0.4.0 on every control node; %w", ErrRefused)
	case code == codes.ResourceExhausted:
		return fmt.Errorf("cannot upload %s: %w; %w", p.name, client.RPCError(err), ErrRefused)
	}
	return fmt.Errorf("cannot upload %s: %w", p.name, client.RPCError(err))
}

func isHidden(f site.File) bool { return site.IsHidden(f.Path) }

func send(ctx context.Context, c sitev1.SitesClient, d *site.Dir, p *progress, alive func()) error {
	stream, err := c.Upload(ctx)
	if err != nil {
		return err
	}
	// If Send returns io.EOF, the stream's actual error must be retrieved with Recv.
	failure := func(err error) error {
		if errors.Is(err, io.EOF) {
			_, err = stream.Recv()
		}
		return err
	}
	manifest := d.Manifest.Encode()
	if err := stream.Send(&sitev1.UploadRequest{ManifestBytes: uint32(len(manifest))}); err != nil {
		return failure(err)
	}
	w := sitestore.NewPartWriter(func(data []byte) error {
		if p.total > 0 { // the manifest is sent even if there is no leader
			alive()
		}
		p.add(len(data))
		return stream.Send(&sitev1.UploadRequest{Data: data})
	})
	w.Write(manifest) // Flush returns the error
	if err := w.Flush(); err != nil {
		return failure(err)
	}
	response, err := stream.Recv()
	if err != nil {
		return err
	}
	alive()
	p.begin(d.Manifest.Count(response.GetMissing()))
	if err := d.Send(w, response.GetMissing()); err != nil {
		return failure(err)
	}
	if err := errors.Join(w.Flush(), stream.CloseSend()); err != nil {
		return failure(err)
	}
	if _, err := stream.Recv(); !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

// progress redraws one line on a terminal, and otherwise prints a line periodically.
type progress struct {
	out         io.Writer
	name        string
	terminal    bool
	files       int
	sent, total int64
	shown       time.Time
	drawn       bool
}

func (p *progress) begin(files int, size int64) { p.files, p.total, p.sent = files, size, 0 }

func (p *progress) add(n int) {
	interval := 5 * time.Second
	if p.terminal {
		interval = 100 * time.Millisecond
	}
	if p.sent += int64(n); p.total == 0 || time.Since(p.shown) < interval {
		return
	}
	p.clear()
	line := fmt.Sprintf("uploading %s: %s of %s (%d%%)", p.name, size(p.sent), size(p.total), 100*p.sent/p.total)
	if width := terminal.Width(p.out); width > 0 {
		line = terminal.Shorten(line, width) // clear erases only one row
	}
	fmt.Fprint(p.out, line)
	if p.shown, p.drawn = time.Now(), p.terminal; !p.terminal {
		fmt.Fprintln(p.out)
	}
}

func (p *progress) clear() {
	if p.drawn {
		fmt.Fprint(p.out, "\r\x1b[K")
		p.drawn = false
	}
}

func (p *progress) finish(all int) {
	if p.files == 0 {
		fmt.Fprintf(p.out, "%s: %s, already stored\n", p.name, output.Count(all, "file"))
		return
	}
	fmt.Fprintf(p.out, "%s: uploaded %d of %s, %s\n", p.name, p.files, output.Count(all, "file"), size(p.total))
}

func size(n int64) string {
	switch {
	case n >= 1<<20:
		return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20))
	case n >= 1<<10:
		return fmt.Sprintf("%.1f KiB", float64(n)/(1<<10))
	}
	return fmt.Sprintf("%d B", n)
}
