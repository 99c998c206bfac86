package node

import (
	"cmp"
	"crypto/x509"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/pyserve/pyserve/config/model"
)

// Certificates yields each served certificate and its source, [model.CertificateFromFile] or
// [model.CertificateFromACME].
func (n *Node) Certificates() iter.Seq2[*x509.Certificate, string] {
	return func(yield func(*x509.Certificate, string) bool) {
		if live := n.live.Load(); live != nil {
			for _, c := range live.certificates {
				if !yield(c.Leaf(), model.CertificateFromFile) {
					return
				}
			}
		}
		for _, c := range n.certificates.Issued() {
			if !yield(c.Leaf(), model.CertificateFromACME) {
				return
			}
		}
	}
}

// maxExpiries is the maximum number of certificate expiry metric series. The certificates that expire first are
// reported.
const maxExpiries = 100

// certificateExpiries adds the certificate expiry metric series, labeled with each certificate's first name. If
// certificates share a label, the earliest expiry wins.
func certificateExpiries(s *snapshot, add addSeries) {
	type series struct{ name, source string }
	ends := make(map[series]int64)
	for leaf, source := range s.node.Certificates() {
		names := model.CertificateNames(leaf)
		if len(names) == 0 && len(leaf.IPAddresses) > 0 {
			names = []string{leaf.IPAddresses[0].String()}
		}
		if len(names) == 0 {
			continue
		}
		key, end := series{names[0], source}, leaf.NotAfter.Unix()
		if known, ok := ends[key]; !ok || end < known {
			ends[key] = end
		}
	}
	first := slices.SortedFunc(maps.Keys(ends), func(a, b series) int {
		return cmp.Or(cmp.Compare(ends[a], ends[b]), strings.Compare(a.name, b.name), strings.Compare(a.source, b.source))
	})
	for _, key := range first[:min(len(first), maxExpiries)] {
		add(float64(ends[key]), key.name, key.source)
	}
}
