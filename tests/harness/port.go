package harness

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"testing"
)

// Ports are taken below the range that kernels hand out for outgoing connections, so that no client of another test
// can sit on a port between the moment it was found free and the moment the store binds it.
const (
	portFirst    = 12000
	portLast     = 31998
	portAttempts = 1000
)

// FreePort returns a loopback port that no other test of this run gets, in this process or in another.
func FreePort(t testing.TB) int {
	t.Helper()
	port, claim, err := ClaimPort()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = claim.Close() })
	return port
}

// ClaimPort is [FreePort] for who is no test: the port is theirs until they close the claim.
//
// Ports come in pairs: the even one is returned, the odd one above it stays bound and is the proof that the pair is taken.
func ClaimPort() (int, io.Closer, error) {
	for range portAttempts {
		port := portFirst + 2*rand.IntN((portLast-portFirst)/2)
		claim, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port+1))
		if err != nil {
			continue
		}
		probe, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
		if err != nil {
			_ = claim.Close()
			continue
		}
		_ = probe.Close()
		return port, claim, nil
	}
	return 0, nil, fmt.Errorf("no free loopback port between %d and %d in %d attempts", portFirst, portLast, portAttempts)
}
