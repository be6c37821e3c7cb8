package robustness

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"

	"github.com/orlop/orlop/tests/harness"
)

// A sleeper that has woken up answers or refuses long before this, and else has not told the past either.
const questionTime = time.Minute

// missedKeys begin one key in each partition of fleetSplits that has room beside the traffic.
var missedKeys = []string{"!missed", "asleep", "dozing", "frozen", "sleeping"}

// sleeper is a server that is stopped, and a connection to it that stays. The clients of the history give theirs up after 10 s, and
// so have nothing in its sockets when it wakes up.
type sleeper struct {
	*run
	member *member
	client *clientv3.Client
}

func (r *run) putToSleep(m *member) *sleeper {
	r.Helper()
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{m.Endpoint}, Logger: zap.NewNop()})
	if err != nil {
		r.Fatal(err)
	}
	harness.Eventually(r.T, m.name+" answers before it sleeps", func() bool {
		ctx, cancel := context.WithTimeout(r.ctx, answerTime)
		defer cancel()
		_, err := c.Get(ctx, missedKeys[0])
		return err == nil
	})
	m.Signal(syscall.SIGSTOP)
	return &sleeper{run: r, member: m, client: c}
}

// wakeUpToQuestions creates keys through another server, and has a read and a creation of each wait for the sleeper: it must not take
// one for absent. It returns when the sleeper serves again.
func (s *sleeper) wakeUpToQuestions(awake *member) {
	s.Helper()
	defer s.client.Close()
	var questions sync.WaitGroup
	for _, key := range s.createThrough(awake) {
		questions.Go(func() { s.read(key) })
		questions.Go(func() { s.create(key) })
	}
	s.pause(s.between(100*time.Millisecond, time.Second))
	s.member.Signal(syscall.SIGCONT)
	questions.Wait()
	s.awaitWriteThrough(s.member, "its sleep")
}

func (s *sleeper) createThrough(m *member) (keys []string) {
	s.Helper()
	c, err := s.clients.NewClient([]string{m.Endpoint})
	if err != nil {
		s.Fatal(err)
	}
	defer c.Close()
	for _, begin := range missedKeys {
		key := fmt.Sprintf("%s-%d", begin, s.strikes)
		harness.Eventually(s.T, fmt.Sprintf("%s is written while %s sleeps", key, s.member.name), func() bool {
			ctx, cancel := context.WithTimeout(s.ctx, traffic.RequestTimeout)
			defer cancel()
			_, err := c.Put(ctx, key, strconv.Itoa(s.ids.NewRequestID()))
			return err == nil
		})
		keys = append(keys, key)
	}
	return keys
}

func (s *sleeper) read(key string) {
	ctx, cancel := context.WithTimeout(s.ctx, questionTime)
	defer cancel()
	if found, err := s.client.Get(ctx, key); err == nil && found.Count == 0 {
		s.Errorf("%s has slept, and says at revision %d that %s is not there", s.member.name, found.Header.Revision, key)
	}
}

func (s *sleeper) create(key string) {
	ctx, cancel := context.WithTimeout(s.ctx, questionTime)
	defer cancel()
	isAbsent := clientv3.Compare(clientv3.ModRevision(key), "=", 0)
	if done, err := s.client.Txn(ctx).If(isAbsent).Then(clientv3.OpPut(key, "twice")).Commit(); err == nil && done.Succeeded {
		s.Errorf("%s has slept, and has created %s a second time, at revision %d", s.member.name, key, done.Header.Revision)
	}
}
