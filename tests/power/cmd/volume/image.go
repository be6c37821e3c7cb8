package main

import (
	"context"
	"fmt"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fs"
	"github.com/hanwen/go-fuse/v2/fuse"

	"github.com/orlop/orlop/tests/power/powerfs"
)

const (
	imageName = "image"
	// queueDepth is how many operations a volume has under way.
	queueDepth = 128
)

// image is a file in memory that is read and written within limits.
type image struct {
	fs.Inode
	bytes  []byte
	limits *limits
}

// serveImage puts an image of so many bytes into dir. Only what is written takes memory.
func serveImage(dir string, size int, within *limits) (*powerfs.Mounted, error) {
	bytes, err := syscall.Mmap(-1, 0, size, syscall.PROT_READ|syscall.PROT_WRITE, syscall.MAP_PRIVATE|syscall.MAP_ANON|syscall.MAP_NORESERVE)
	if err != nil {
		return nil, fmt.Errorf("taking %d bytes of memory: %w", size, err)
	}
	root := &fs.Inode{}
	forever := 1000 * time.Hour
	return powerfs.Serve(dir, root, fs.Options{
		AttrTimeout: &forever,
		OnAdd: func(ctx context.Context) {
			root.AddChild(imageName, root.NewPersistentInode(ctx, &image{bytes: bytes, limits: within}, fs.StableAttr{}), false)
		},
		MaxWrite: operationBytes, MaxBackground: queueDepth,
		// Without it the loop device would wait for each operation before the next.
		ExtraCapabilities: fuse.CAP_ASYNC_DIO,
	})
}

func (i *image) Getattr(_ context.Context, _ fs.FileHandle, out *fuse.AttrOut) syscall.Errno {
	out.Mode, out.Size = 0o600, uint64(len(i.bytes))
	return 0
}

func (i *image) Open(context.Context, uint32) (fs.FileHandle, uint32, syscall.Errno) {
	return nil, fuse.FOPEN_DIRECT_IO, 0
}

func (i *image) Read(_ context.Context, _ fs.FileHandle, into []byte, offset int64) (fuse.ReadResult, syscall.Errno) {
	return fuse.ReadResultData(i.await(offset, len(into))), 0
}

func (i *image) Write(_ context.Context, _ fs.FileHandle, data []byte, offset int64) (uint32, syscall.Errno) {
	return uint32(copy(i.await(offset, len(data)), data)), 0
}

// Fsync has nothing to do: what such a volume has acknowledged is durable.
func (i *image) Fsync(context.Context, fs.FileHandle, uint32) syscall.Errno {
	return 0
}

// await returns a part of the image when the limits allow it.
func (i *image) await(offset int64, length int) []byte {
	time.Sleep(time.Until(i.limits.admit(time.Now(), int64(length))))
	rest := i.bytes[min(int(offset), len(i.bytes)):]
	return rest[:min(length, len(rest))]
}
