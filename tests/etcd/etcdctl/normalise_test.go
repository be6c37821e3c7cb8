package etcdctl

import (
	"regexp"
	"strings"
	"testing"
)

type replacement struct {
	pattern *regexp.Regexp
	with    string
}

// What names a store, measures it, or was drawn at random.
var replacements = []replacement{
	// The client's own log, with times and pointers in it; the error follows as a line of its own.
	{regexp.MustCompile(`(?m)^\{"level":.*\n`), ""},
	{regexp.MustCompile(`"(cluster_id|member_id|raft_term|leader|raftIndex|raftTerm|raftAppliedIndex|dbSize|dbSizeInUse|ID|id|lease|took)":("[^"]*"|\d+)`), `"$1":*`},
	{regexp.MustCompile(`(?m)^"(ClusterID|MemberID|RaftTerm|DBSize|DBSizeInUse|Leader|RaftIndex|RaftAppliedIndex|ID|Lease|Took)" : [1-9].*$`), `"$1" : *`},
	// Orlop has no quota unless it is given one.
	{regexp.MustCompile(`,"dbSizeQuota":\d+`), ""},
	{regexp.MustCompile(`(?m)^"DBSizeQuota" : \d+$`), `"DBSizeQuota" : *`},
	// Orlop's hash is another than etcd's.
	{regexp.MustCompile(`"hash":\d+`), `"hash":*`},
	// Members, leases, and the keys that locks and elections make of leases. Leading zeros are left out,
	// and a hash, which has ten digits at most, is none of them.
	{regexp.MustCompile(`\b[0-9a-f]{11,16}\b`), "ID"},
	{regexp.MustCompile(`(?m)^ENDPOINT, \d+, `), "ENDPOINT, *, "},
	{regexp.MustCompile(`\b3\.7\.\d+\b`), "3.7.x"},
	{regexp.MustCompile(`remaining\(\d+s\)`), "remaining(N)"},
	{regexp.MustCompile(`took( =)? \S+`), "took N"},
	{regexp.MustCompile(`\b\d+(\.\d+)? [kMG]?B\b`), "SIZE"},
	{regexp.MustCompile(`\b\d+%`), "N%"},
	{regexp.MustCompile(`\b(\d+(\.\d+)?(µs|ms)|\d+\.\d+s)\b`), "N ms"},
}

// Columns are as wide as what was in them.
var tableSpace = regexp.MustCompile(`[ ─]+`)

// Term and indexes of raft in the outputs for people.
var raftNumbers = []replacement{
	{regexp.MustCompile(`, \d+, \d+, \d+, `), ", N, N, N, "},
	{regexp.MustCompile(`│ \d+ │ \d+ │ \d+ │`), "│ N │ N │ N │"},
}

func normalise(endpoint, command, text string) string {
	text = strings.ReplaceAll(text, endpoint, "ENDPOINT")
	for _, r := range replacements {
		text = r.pattern.ReplaceAllString(text, r.with)
	}
	if strings.Contains(text, "│") {
		text = tableSpace.ReplaceAllString(text, " ")
	}
	if strings.HasPrefix(command, "endpoint status") {
		for _, r := range raftNumbers {
			text = r.pattern.ReplaceAllString(text, r.with)
		}
	}
	return text
}

// Chance deals each of these once in some thousand runs.
func TestWhatIsDrawnOrTimedIsHiddenHoweverItFalls(t *testing.T) {
	for _, c := range []struct{ what, text, want string }{
		{"a member without letters", "host:1, 8211940378552107, 3.7.5\n", "ENDPOINT, ID, 3.7.x\n"},
		{"a member with leading zeros", "host:1, 9e05c52164694, 3.7.5\n", "ENDPOINT, ID, 3.7.x\n"},
		{"a lock of a lease with leading zeros", "mutex/a3c1e0b7704\n", "mutex/ID\n"},
		{"the largest hash", "host:1, 4294967295, 3\n", "ENDPOINT, *, 3\n"},
		{"a short hash", "host:1, 7, 3\n", "ENDPOINT, *, 3\n"},
		{"a slow answer", "│ host:1 │ true │ 1.002738s │\n", "│ ENDPOINT │ true │ N ms │\n"},
		{"a time to live, which counts", "granted with TTL(1000s)\n", "granted with TTL(1000s)\n"},
	} {
		if got := normalise("host:1", "", c.text); got != c.want {
			t.Errorf("%s: %q, not %q", c.what, got, c.want)
		}
	}
}
