package kube_test

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/orlop/orlop/tests/kube/binaries"
)

// readinessChecksAllPass: the apiserver's own view of its store, as an operator asks for it.
func readinessChecksAllPass(s *suite) {
	for _, path := range []string{"/readyz?verbose", "/livez?verbose"} {
		s.eventually("every check of "+path+" passes", func(ctx context.Context) error {
			out, err := s.Kubectl(ctx, "", "get", "--raw", path)
			if err != nil {
				return err
			}
			return allChecksPass(out)
		})
	}
	if os.Getenv(binaries.Given) != "" {
		s.Logf("of the programs in %s: %s", binaries.Given, s.kubectl("", "version"))
		return
	}
	version := s.kubectl("", "version", "--output=json")
	if count := strings.Count(version, `"gitVersion": "`+binaries.Version+`"`); count != 2 {
		s.Errorf("client and server should both be %s: %s", binaries.Version, version)
	}
}

func allChecksPass(out string) error {
	lines := strings.Split(strings.TrimSpace(out), "\n")
	verdict := lines[len(lines)-1]
	if !strings.HasSuffix(verdict, "check passed") || len(lines) < 2 {
		return fmt.Errorf("unexpected verdict: %s", out)
	}
	for _, line := range lines[:len(lines)-1] {
		if !strings.HasPrefix(line, "[+]") {
			return fmt.Errorf("check failed: %s", line)
		}
	}
	return nil
}
