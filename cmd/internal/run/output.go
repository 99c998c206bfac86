package run

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/pyserve/pyserve/cluster/backoff"
	"github.com/pyserve/pyserve/cmd/internal/quickconfig"
	"github.com/pyserve/pyserve/config/model"
	"github.com/pyserve/pyserve/config/visible"
	"github.com/pyserve/pyserve/control"
	"github.com/pyserve/pyserve/control/problems"
	fleetv1 "github.com/pyserve/pyserve/proto/pyserve/fleet/v1"
	operatorv1 "github.com/pyserve/pyserve/proto/pyserve/operator/v1"
)

const (
	// maxLines is the number of URLs or certificates that pyserve run prints at a time.
	maxLines = 10
	// reportPause times the duration of a listing is the pause before the next, which bounds the cost of many
	// certificates.
	reportPause = 20
	// applyWait bounds the wait for a changed file, whose URLs may differ from the stored config's.
	applyWait = 5 * time.Second
)

// report prints the addresses once the node serves, and then each change of an ACME certificate, until ctx is done.
func (p *Process) report(ctx context.Context, c *Control) {
	for began := time.Now(); !p.serves() || p.file.status.Load() == nil && time.Since(began) < applyWait; {
		if backoff.Sleep(ctx, pollInterval) != nil {
			return
		}
	}
	var b strings.Builder
	b.WriteString("PyServe is running.\n\n")
	_, served := p.node.Agent.Served()
	if resources, err := served.Decode(); err == nil { // the node has decoded it too
		writeLines(&b, "  serving     ", urls(resources, p.node.Listeners()))
	}
	if p.options.OpenDashboard {
		fmt.Fprintf(&b, "  dashboard   http://%s/\n", c.Listeners.Admin.Addr())
	}
	fmt.Fprintf(&b, "  status      %s status\n  reload      %s\n\n", p.pyservectl(), p.file.reloadCommand())
	if _, notice := p.file.report(); notice != "" {
		fmt.Fprintf(&b, "notice (%s): %s\n", problems.ConfigFile, visible.Text(notice))
	}
	if quick := p.file.quick.Load(); quick != nil {
		PrintSelfSigned(&b, quick)
		if quick.LocalCA {
			fmt.Fprintf(&b, "private names use the local CA; clients must trust the output of: %s get local-ca\n",
				p.pyservectl())
		}
	}
	io.WriteString(p.options.Out, b.String())

	printed := map[string]string{}
	for {
		changed, began := c.Leadership.Changed(), time.Now()
		writeLines(p.options.Out, "", certificateChanges(c.Certificates.List(), printed, p.pyservectl()))
		pause := max(reportPause*time.Since(began), 100*time.Millisecond)
		select {
		case <-changed:
		case <-ctx.Done():
		}
		if backoff.Sleep(ctx, pause) != nil {
			return
		}
	}
}

func writeLines(out io.Writer, prefix string, lines []string) {
	if rest := len(lines) - maxLines; rest > 1 {
		lines = append(lines[:maxLines], fmt.Sprintf("and %d more", rest))
	}
	for _, line := range lines {
		fmt.Fprintln(out, prefix+visible.Text(line))
	}
}

// urls returns the sorted URLs of the routes' hosts on the node's listeners, with HTTPS first.
func urls(r *model.Resources, listeners []*fleetv1.ListenerStatus) []string {
	found, defaults := map[string]bool{}, r.DefaultListeners()
	certified := r.CertifiedNames()
	for _, route := range r.Routes {
		names := route.GetListeners()
		if len(names) == 0 {
			names = defaults
		}
		for _, l := range listeners {
			if !slices.ContainsFunc(names, func(name string) bool { return model.ListenerDisplayName(name) == l.GetName() }) {
				continue
			}
			host, port, _ := net.SplitHostPort(l.GetListen())
			if host == "" || net.ParseIP(host).IsUnspecified() {
				host = "localhost"
			}
			scheme, implied, hosts := "http://", ":80", route.GetHosts()
			if route.GetTcp() != nil {
				scheme, implied = "tcp://", ""
			} else if l.GetTls() {
				scheme, implied = "https://", ":443"
			}
			if len(hosts) == 0 && scheme == "https://" {
				hosts = certified // other names would get a certificate error
			}
			if len(hosts) == 0 {
				hosts = []string{host}
			}
			for _, host := range hosts {
				found[scheme+strings.TrimSuffix(net.JoinHostPort(host, port), implied)] = true
			}
		}
	}

	var secure, other []string
	for _, url := range slices.Sorted(maps.Keys(found)) {
		if strings.HasPrefix(url, "https://") {
			secure = append(secure, url)
		} else {
			other = append(other, url)
		}
	}
	return append(secure, other...)
}

// certificateChanges describes the ACME certificates whose line differs from the one in printed, which it updates.
func certificateChanges(rows []*operatorv1.CertificateSummary, printed map[string]string, ctl string) (lines []string) {
	for _, row := range rows {
		if row.GetSource() != model.CertificateFromACME || len(row.GetNames()) == 0 {
			continue
		}
		name, text := row.GetNames()[0], row.GetState()
		switch {
		case row.CertificateState() == operatorv1.CertificateFailed, row.GetRenewalFailed():
			text = fmt.Sprintf("failed: %s; to retry now, run: %s certificate renew %s", row.GetReason(), ctl, shellWord(name))
		case row.GetExpires() != nil:
			text = fmt.Sprintf("issued by %s, valid until %s", row.GetIssuer(), row.GetExpires().AsTime().Format(time.DateOnly))
		case row.GetReason() != "":
			text += ": " + row.GetReason()
		}
		if printed[name] != text {
			printed[name], lines = text, append(lines, "certificate for "+name+": "+text)
		}
	}
	return lines
}

// PrintSelfSigned names the certificates that clients must trust.
func PrintSelfSigned(out io.Writer, c *quickconfig.Config) {
	for _, name := range slices.Sorted(maps.Keys(c.SelfSigned)) {
		fmt.Fprintf(out, "certificate for %s: self-signed, since no public CA issues one; clients must trust %s\n",
			name, c.SelfSigned[name])
	}
}

// pyservectl returns the command that manages this cluster from the working directory.
func (p *Process) pyservectl() string {
	context := filepath.Join(p.options.ControlDir(), control.AdminFile)
	home, _ := os.UserHomeDir()
	_, err := os.Stat(filepath.Join(home, ".pyserve", control.AdminFile))
	if context == filepath.Join("data", "control", control.AdminFile) && err != nil && os.Getenv("PYSERVE_CONTEXT") == "" {
		return p.options.Pyservectl
	}
	return p.options.Pyservectl + " --context " + shellPath(context)
}

// shellPath returns the absolute form of path, quoted for a shell if necessary.
func shellPath(path string) string {
	if absolute, err := filepath.Abs(path); err == nil {
		path = absolute
	}
	return shellWord(path)
}

func shellWord(word string) string {
	if strings.Trim(strings.ToLower(word), "abcdefghijklmnopqrstuvwxyz0123456789/._:=-") == "" {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}
