package robustness

import (
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/orlop/orlop/tests/harness"
)

const (
	fleetSize = 3
	// pods is what the keys of Kubernetes' traffic begin with.
	pods = "/registry/pods/default/"
	// fleetSplits share the keys of every kind of traffic out among several partitions.
	fleetSplits = pods + "I," + pods + "h,compact,expiring/5,key3,key6"
	// Who reads while the engine fails may fail too, but not this often.
	readAttempts = 20
	// A server that does not answer within this time is taken for one that does not answer.
	answerTime = time.Second
	// The TiKV server always answers, on a busy machine later.
	engineTime = time.Minute
)

// fleet is several servers on one TiKV cluster, which share the partitions.
type fleet struct {
	t       testing.TB
	tikv    *harness.Tikv
	members []*member
	// partitions is how many there are by now.
	partitions int
	log        *RevisionLog
	orlop      string
	printed    []byte
}

// member is one of its servers.
type member struct {
	*harness.Store
	name string
	// cable is how the others reach it.
	cable *cable
	clock *clock
}

// startFleet returns when every server serves and writes partitions of its own. One begins at each of the keys too.
func startFleet(t testing.TB, tikv *harness.Tikv, keys []string, opts ...harness.Option) *fleet {
	t.Helper()
	splits := append(strings.Split(fleetSplits, ","), keys...)
	slices.Sort(splits)
	f := &fleet{
		t:          t,
		tikv:       tikv,
		partitions: 1 + len(splits),
		log:        NewRevisionLog(),
		orlop:      harness.Binary(t, harness.OrlopBin),
	}
	for number := range fleetSize {
		name := string(rune('a' + number))
		on, peer := harness.On(t, f.tikv, name)
		cable, clock := layCable(t, peer), newClock(t)
		flags := harness.Flags("--advertise-peer-urls", "http://"+cable.address, "--initial-partition-splits", strings.Join(splits, ","),
			"--watch-progress-notify-interval", progressInterval)
		store := harness.StartOrlop(t, append([]harness.Option{on, flags, clock.option()}, opts...)...)
		f.members = append(f.members, &member{Store: store, name: name, cable: cable, clock: clock})
	}
	f.awaitSpread()
	return f
}

func (f *fleet) Endpoints() []string {
	endpoints := make([]string, 0, len(f.members))
	for _, m := range f.members {
		endpoints = append(endpoints, m.Endpoint)
	}
	return endpoints
}

// pdElectionTime is twice the longest that a fleet was seen to wait for a new leader of PD.
const pdElectionTime = 32 * time.Second

// Collect reads the log while the servers go on.
func (f *fleet) Collect() error {
	var err error
	for range readAttempts {
		if f.printed, err = printLog(f.orlop, f.tikv.Flags()...); err == nil {
			return f.log.Add(f.printed)
		}
		if strings.Contains(err.Error(), "no PD is ready") {
			// It says so at once, and an election of PD would outlast all attempts.
			time.Sleep(pdElectionTime / readAttempts)
		}
	}
	return err
}

// Check looks while the servers go on.
func (f *fleet) Check() error {
	var err error
	for range readAttempts {
		var checked bool
		if checked, err = checkStore(f.orlop, f.tikv.Flags()...); checked {
			return err
		}
	}
	return err
}

func (f *fleet) Collected() *RevisionLog { return f.log }

// KeepRunning fails the test when a server has ended by itself: whatever becomes of the others, none may.
func (f *fleet) KeepRunning() {
	f.t.Helper()
	for _, m := range f.members {
		if !m.Running() {
			f.t.Fatalf("the server %s has ended by itself", m.name)
		}
	}
}

func (f *fleet) Leftovers() (files, directories map[string]string) {
	files = map[string]string{"log.jsonl": string(f.printed)}
	for _, m := range f.members {
		files[m.name+".log"] = m.Log()
	}
	return files, nil
}

// leader returns the server that leads the store, and the others.
func (f *fleet) leader() (leader *member, others []*member) {
	f.t.Helper()
	harness.Eventually(f.t, "one server leads the store", func() bool {
		leader, others = nil, nil
		for _, m := range f.members {
			if leads, _ := m.metric("etcd_server_is_leader"); leads == 1 {
				leader = m
			} else {
				others = append(others, m)
			}
		}
		return len(others) == fleetSize-1
	})
	return leader, others
}

// awaitSpread returns when every server owns some of the partitions.
func (f *fleet) awaitSpread() {
	f.t.Helper()
	harness.Eventually(f.t, "every server owns some of the partitions", func() bool {
		for _, m := range f.members {
			if owned, err := m.metric("orlop_partitions_owned"); err != nil || owned == 0 {
				return false
			}
		}
		return true
	})
}

// awaitOwners returns when these servers own all partitions, whatever another one thinks that it has.
func (f *fleet) awaitOwners(owners ...*member) {
	f.t.Helper()
	harness.Eventually(f.t, "the other servers own all partitions", func() bool {
		sum := 0
		for _, m := range owners {
			owned, err := m.metric("orlop_partitions_owned")
			if err != nil {
				return false
			}
			sum += owned
		}
		return sum == f.partitions
	})
}

// metric returns the value of a gauge or a counter without labels.
func (m *member) metric(name string) (int, error) {
	text, err := ask(m.Endpoint+"/metrics", answerTime)
	if err != nil {
		return 0, err
	}
	found := regexp.MustCompile(`(?m)^` + name + ` (\d+)$`).FindStringSubmatch(text)
	if found == nil {
		return 0, fmt.Errorf("%s does not show %s", m.name, name)
	}
	return strconv.Atoi(found[1])
}

// engine asks the TiKV server for a fault, and fails the test when it does not know it.
func (f *fleet) engine(path string, values ...string) string {
	f.t.Helper()
	query := url.Values{}
	for i := 0; i < len(values); i += 2 {
		query.Set(values[i], values[i+1])
	}
	answer, err := ask("http://"+f.tikv.Admin+path+"?"+query.Encode(), engineTime)
	if err != nil {
		f.t.Fatal(err)
	}
	return answer
}

// ask returns what a page says within this time.
func ask(url string, within time.Duration) (string, error) {
	client := &http.Client{Timeout: within, Transport: &http.Transport{DisableKeepAlives: true}}
	response, err := client.Get(url)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("GET %s: %s: %s", url, response.Status, strings.TrimSpace(string(text)))
	}
	return string(text), err
}
