package site

import "iter"

// Selection is a subset of a manifest's files: file i is bit i%8 of byte i/8.
type Selection []byte

// Select returns the files for which want returns true. Files with identical content are selected at most once.
func (m *Manifest) Select(want func(File) bool) Selection {
	s, seen := make(Selection, (len(m.Files)+7)/8), map[Sum]bool{}
	for i, f := range m.Files {
		if !seen[f.Sum] && want(f) {
			s[i/8] |= 1 << (i % 8)
		}
		seen[f.Sum] = true
	}
	return s
}

// Selected yields the selected files in order.
func (m *Manifest) Selected(s Selection) iter.Seq[File] {
	return func(yield func(File) bool) {
		for i, f := range m.Files {
			if i/8 < len(s) && s[i/8]&(1<<(i%8)) != 0 && !yield(f) {
				return
			}
		}
	}
}

// Count returns the number and total size of the selected files.
func (m *Manifest) Count(s Selection) (files int, size int64) {
	for f := range m.Selected(s) {
		files, size = files+1, size+f.Size
	}
	return files, size
}
