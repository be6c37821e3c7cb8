// Command volume runs a command while a directory is ext4 on a block device as slow as a volume in a cloud. The defaults are those of
// AWS's gp3. What is written there is held in memory, and gone afterwards. It needs root, FUSE and a loop device.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

func main() {
	iops := flag.Int64("iops", 3000, "reads and writes a second")
	mib := flag.Int64("mib", 125, "MiB a second")
	latency := flag.Duration("latency", 500*time.Microsecond, "what each read and write takes at least")
	gib := flag.Int("gib", 8, "the size, and the most memory that it takes")
	flag.Usage = func() {
		fmt.Fprintln(os.Stderr, "usage: volume [flags] DIR COMMAND [ARGUMENT...]")
		flag.PrintDefaults()
	}
	flag.Parse()
	if flag.NArg() < 2 || min(*iops, *mib, int64(*gib)) < 1 {
		flag.Usage()
		os.Exit(2)
	}
	// A signal ends the command. The volume has to answer until it is unmounted.
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	command := exec.CommandContext(ctx, flag.Arg(1), flag.Args()[2:]...)
	command.Cancel = func() error { return command.Process.Signal(syscall.SIGTERM) }
	command.Stdin, command.Stdout, command.Stderr = os.Stdin, os.Stdout, os.Stderr
	err := withDevice(*gib<<30, &limits{iops: *iops, bytesPerSecond: *mib << 20, latency: *latency}, func(device string) error {
		return withExt4(device, flag.Arg(0), command.Run)
	})
	if err != nil {
		fmt.Fprintln(os.Stderr, "volume:", err)
		os.Exit(1)
	}
}

// withDevice calls use with a block device of so many bytes.
func withDevice(size int, within *limits, use func(device string) error) (err error) {
	dir, err := os.MkdirTemp("", "volume")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.Remove(dir)) }()
	served, err := serveImage(dir, size, within)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, served.Unmount()) }()
	device, err := output("losetup", "--find", "--show", "--direct-io=on", filepath.Join(dir, imageName))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, run("losetup", "--detach", device)) }()
	// 128 KiB, as Linux reads ahead on such volumes.
	if err := run("blockdev", "--setra", "256", device); err != nil {
		return err
	}
	return use(device)
}

// withExt4 calls use while a new file system on device is mounted at dir.
func withExt4(device, dir string, use func() error) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	if entries, _ := os.ReadDir(dir); len(entries) > 0 {
		return fmt.Errorf("%s is not empty, and the volume would hide what is there", dir)
	}
	// Nothing is left to be done in the background.
	if err := run("mkfs.ext4", "-q", "-N", "16384", "-E", "nodiscard,lazy_itable_init=0", device); err != nil {
		return err
	}
	if err := run("mount", device, dir); err != nil {
		return err
	}
	return errors.Join(use(), unmount(dir))
}

// unmount waits a while for what the command has left running, and leaves no mount behind that nobody answers.
func unmount(dir string) error {
	for deadline := time.Now().Add(10 * time.Second); time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		if err := syscall.Unmount(dir, 0); !errors.Is(err, syscall.EBUSY) {
			return err
		}
	}
	return errors.Join(fmt.Errorf("%s was taken away while it was in use", dir), syscall.Unmount(dir, syscall.MNT_DETACH))
}

func run(program string, arguments ...string) error {
	_, err := output(program, arguments...)
	return err
}

func output(program string, arguments ...string) (string, error) {
	command := exec.Command(program, arguments...)
	command.Stderr = os.Stderr
	said, err := command.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w", command, err)
	}
	return strings.TrimSpace(string(said)), nil
}
