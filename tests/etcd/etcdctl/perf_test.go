package etcdctl

import (
	"regexp"
	"strings"
	"testing"

	"github.com/orlop/orlop/tests/harness"
)

// etcdctl's own check writes for a minute, or until it is interrupted, deletes all of it and reports. Its verdict depends on the
// machine, and is only printed.
func TestCheckPerf(t *testing.T) {
	each(t, func(t *testing.T, s *session) { checkPerf(t, s, `\d{3}`) })
}

// Its keys are long, and go with one request: two thousand of them are more than a batch takes on TiKV.
func TestCheckPerfOnTikv(t *testing.T) {
	t.Parallel()
	checkPerf(t, newSession(t, harness.StartOrlop(t, harness.Fleet(t))), `[2-9]\d{3}`)
}

// checkPerf interrupts the check when the number of its keys matches a pattern.
func checkPerf(t *testing.T, s *session, enough string) {
	p := spawn(t, s.store, "check", "perf", "--load", "s")
	count := func() string {
		return s.run(t, command{text: "get /etcdctl-check-perf/ --prefix --count-only -w fields"}).Stdout
	}
	written := regexp.MustCompile(`"Count" : ` + enough)
	harness.Eventually(t, "the check has written enough keys", func() bool { return written.MatchString(count()) })
	p.interrupt()
	text := p.stdout.String()
	reported := regexp.MustCompile(`(PASS|FAIL): Throughput (?s:.*)Slowest request (?s:.*)Stddev (?s:.*)`).FindString(text)
	if reported == "" || strings.Contains(text, "ERROR") {
		t.Errorf("the check has not reported, or had errors: %s", text)
	}
	if left := count(); !strings.Contains(left, `"Count" : 0`) {
		t.Errorf("the check has not deleted what it has written: %s", left)
	}
	t.Log(reported)
}
