package server

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/pingcap/kvproto/pkg/pdpb"
)

// tick is how often PD looks at its machine's clock (tso-update-physical-interval).
const tick = 50 * time.Millisecond

// private is the [backend] in front of a real cluster that has no other user: its clock and its safe point can be moved.
type private struct {
	*front
	programs *programs
	// ahead is by how much PD's machine is taken to be ahead of this one, in nanoseconds.
	ahead     atomic.Int64
	stopClock context.CancelFunc
}

func newPrivate(options Options) (*private, error) {
	programs, err := startPrograms(options.RealPD, options.RealTikv, options.Data)
	if err != nil {
		return nil, err
	}
	front, err := newFront(programs.pd, options.Stores)
	if err != nil {
		programs.stop()
		return nil, err
	}
	ctx, stop := context.WithCancel(context.Background())
	p := &private{front: front, programs: programs, stopClock: stop}
	go p.runClock(ctx)
	return p, nil
}

// runClock keeps PD's clock going when it was put ahead: it would wait for its machine.
func (p *private) runClock(ctx context.Context) {
	for ; ctx.Err() == nil; time.Sleep(tick) {
		if p.ahead.Load() > 0 {
			// The next tick makes up for one that fails.
			_ = p.stand(ctx, 0)
		}
	}
}

func (p *private) advance(by time.Duration) error {
	p.ahead.Add(int64(by))
	return p.stand(context.Background(), 0)
}

func (p *private) stand(ctx context.Context, length time.Duration) error {
	err := p.reset(ctx, timestampAt(time.Now().Add(time.Duration(p.ahead.Load())+length).UnixMilli()))
	if err != nil && strings.Contains(err.Error(), isFurther) {
		return nil
	}
	return err
}

func (p *private) safePoint(ctx context.Context) (uint64, error) {
	found, err := p.real.pd.GetGCSafePoint(ctx, &pdpb.GetGCSafePointRequest{Header: p.real.header})
	if refusal := found.GetHeader().GetError(); refusal != nil {
		return 0, fmt.Errorf("PD: %s", refusal.Message)
	}
	return found.GetSafePoint(), err
}

func (p *private) awaitCollection(ctx context.Context) error {
	safePoint, err := p.safePoint(ctx)
	if err != nil {
		return err
	}
	return p.programs.awaitCollection(safePoint)
}

// answerOn takes /pd9 for a wish: a real PD is the version that it is.
func (p *private) answerOn(mux *http.ServeMux) {
	mux.HandleFunc("/pd9", func(http.ResponseWriter, *http.Request) {})
}

func (p *private) close() {
	p.stopClock()
	p.front.close()
	p.programs.stop()
}
