package harness

import (
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"
	"syscall"
)

// Of ptrace(2): these stop one thread, where a signal stops all.
const (
	ptraceSeize     = 0x4206
	ptraceInterrupt = 0x4207
)

// WithThreadsStopped runs meanwhile while those threads of the process hang whose names begin so. The others go on.
func (s *Store) WithThreadsStopped(name string, meanwhile func()) {
	s.t.Helper()
	// Only the thread that has stopped them can let them go.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	threads := s.threads(name)
	if len(threads) == 0 {
		s.t.Fatalf("%s has no thread called %s", s.kind, name)
	}
	for _, thread := range threads {
		for _, request := range []uintptr{ptraceSeize, ptraceInterrupt} {
			if _, _, errno := syscall.Syscall6(syscall.SYS_PTRACE, request, uintptr(thread), 0, 0, 0, 0); errno != 0 {
				s.t.Skipf("this machine does not let a test stop a thread of its child: ptrace: %v", errno)
			}
		}
		defer func() { _ = syscall.PtraceDetach(thread) }()
	}
	meanwhile()
}

func (s *Store) threads(name string) (ids []int) {
	dir := fmt.Sprintf("/proc/%d/task/", s.Pid)
	tasks, _ := os.ReadDir(dir)
	for _, task := range tasks {
		// One that has ended meanwhile has no name.
		called, _ := os.ReadFile(dir + task.Name() + "/comm")
		if id, err := strconv.Atoi(task.Name()); err == nil && strings.HasPrefix(string(called), name) {
			ids = append(ids, id)
		}
	}
	return ids
}
