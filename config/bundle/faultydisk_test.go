package bundle

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
)

// way is the failure mode of a write step.
type way string

const (
	fails       way = "fails"
	failsLate   way = "takes effect and fails"
	stopsBefore way = "is preceded by the end of the process"
	stopsAfter  way = "is followed by the end of the process"
	// Only for writes.
	failsHalfway way = "writes half and fails"
	stopsHalfway way = "writes half and the process ends"
)

// stopped is the panic value that simulates a crash. Later steps do not reach the disk.
type stopped struct{}

// quickDisk is the real file system without syncs. A model checks durability instead.
var quickDisk = fsOps{
	create: func(directory, pattern string) (file, error) {
		f, err := osFS.create(directory, pattern)
		if err != nil {
			return nil, err
		}
		return quickFile{f}, nil
	},
	link: osFS.link, rename: osFS.rename, remove: osFS.remove, sync: func(string) error { return nil },
}

type quickFile struct{ file }

func (quickFile) Sync() error { return nil }

// faultyDisk is quickDisk with one failing step.
type faultyDisk struct {
	steps []string // the steps so far
	at    int      // index of the failing step
	how   way
	dead  bool
	done  func()     // called after every step; may be nil
	model *diskModel // records every effect; may be nil
	// linkless simulates a file system without hard links.
	linkless bool
}

// do runs one step. half, if non-nil, performs a partial write.
func (f *faultyDisk) do(what string, half, effect func() error) error {
	if f.dead {
		return errors.New("the process has ended")
	}
	f.steps = append(f.steps, what)
	if len(f.steps)-1 != f.at {
		err := effect()
		if f.done != nil {
			f.done()
		}
		return err
	}
	switch f.how {
	case fails:
		return syscall.EIO
	case failsLate:
		effect()
		return syscall.EIO
	case failsHalfway:
		half()
		return syscall.ENOSPC
	case stopsHalfway:
		half()
	case stopsAfter:
		effect()
	}
	f.dead = true
	panic(stopped{})
}

func (f *faultyDisk) disk() fsOps {
	then := func(err error, tell func(*diskModel)) error {
		if err == nil && f.model != nil {
			tell(f.model)
		}
		return err
	}
	return fsOps{
		create: func(directory, pattern string) (made file, err error) {
			err = f.do("create", nil, func() error {
				real, err := quickDisk.create(directory, pattern)
				if err == nil {
					made = &faultyFile{real, f}
				}
				return then(err, func(m *diskModel) { m.create(real.Name()) })
			})
			if err != nil {
				return nil, err
			}
			return made, nil
		},
		link: func(from, to string) error {
			return f.do("link", nil, func() error {
				if f.linkless {
					return &os.LinkError{Op: "link", Old: from, New: to, Err: syscall.EPERM}
				}
				return then(quickDisk.link(from, to), func(m *diskModel) { m.link(from, to) })
			})
		},
		rename: func(from, to string) error {
			return f.do("rename "+filepath.Base(to), nil, func() error {
				return then(quickDisk.rename(from, to), func(m *diskModel) { m.link(from, to); m.remove(from) })
			})
		},
		remove: func(path string) error {
			return f.do("remove", nil, func() error {
				return then(quickDisk.remove(path), func(m *diskModel) { m.remove(path) })
			})
		},
		sync: func(directory string) error {
			return f.do("sync the directory", nil, func() error {
				return then(quickDisk.sync(directory), (*diskModel).sync)
			})
		},
	}
}

type faultyFile struct {
	file
	disk *faultyDisk
}

func (f *faultyFile) Write(data []byte) (n int, err error) {
	write := func(part []byte) func() error {
		return func() error {
			n, err = f.file.Write(part)
			if f.disk.model != nil {
				f.disk.model.write(f.Name(), part)
			}
			return err
		}
	}
	return n, f.disk.do("write", write(data[:len(data)/2]), write(data))
}

func (f *faultyFile) WriteAt(data []byte, offset int64) (n int, err error) {
	write := func(part []byte) func() error {
		return func() error {
			n, err = f.file.WriteAt(part, offset)
			if f.disk.model != nil {
				f.disk.model.overwrite(f.Name(), part, offset)
			}
			return err
		}
	}
	return n, f.disk.do("write", write(data[:len(data)/2]), write(data))
}

func (f *faultyFile) Sync() error {
	return f.disk.do("fsync", nil, func() error {
		if f.disk.model != nil {
			f.disk.model.fsync(f.Name())
		}
		return f.file.Sync()
	})
}

func (f *faultyFile) Close() error {
	return f.disk.do("close", nil, f.file.Close)
}
