package server

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path"
	"reflect"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pingcap/kvproto/pkg/errorpb"
	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/pingcap/kvproto/pkg/pdpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// fault is what some calls meet.
type fault struct {
	// Method is the name of the call: KvPrewrite, KvCommit, GetRegion and so on.
	Method string
	// Kind is one of Kinds.
	Kind string
	// Count is how many calls it is still to hit.
	Count int64
	// Skip is how many calls pass before that.
	Skip int64
	// Milliseconds is the length of a delay, what a KiB takes to trickle, and the pause that busy asks for.
	Milliseconds int64
	// Jitter is by how many milliseconds a delay may be longer, each as likely.
	Jitter int64
	// Region is the only region whose calls are hit; 0 is any.
	Region uint64
}

// The kinds of faults.
const (
	busy           = "busy"           // ServerIsBusy; not executed
	flowControl    = "flowcontrol"    // as busy, unless the request has high priority
	notLeader      = "notleader"      // NotLeader, with no leader named; not executed
	epochNotMatch  = "epoch"          // EpochNotMatch; not executed
	regionNotFound = "regionnotfound" // RegionNotFound; not executed
	diskFull       = "diskfull"       // DiskFull; not executed
	almostFull     = "almostfull"     // as diskfull, unless the request may use the reserve
	noRegion       = "noregion"       // of GetRegion alone: PD has not heard of one, as after its start
	noLeader       = "noleader"       // of GetRegion alone: PD knows the region, and has not heard from its leader
	refuse         = "refuse"         // not executed, Unavailable
	lose           = "lose"           // executed, Unavailable
	delay          = "delay"          // executed after a while
	trickle        = "trickle"        // executed, and each KiB of the answer takes a while
	hang           = "hang"           // executed, never answered
	stall          = "stall"          // not executed, never answered
	stranger       = "stranger"       // reaches an empty store of another cluster, with the same ids
)

var kinds = map[string]bool{
	busy: true, notLeader: true, epochNotMatch: true, regionNotFound: true, diskFull: true,
	flowControl: true, almostFull: true, noRegion: true, noLeader: true,
	refuse: true, lose: true, delay: true, trickle: true, hang: true, stall: true, stranger: true,
}

// spares says whether a request is for another region, or one that TiKV lets past this kind of refusal.
func (f *fault) spares(meant *kvrpcpb.Context) bool {
	return f.Region != 0 && f.Region != meant.GetRegionId() ||
		f.Kind == flowControl && meant.GetPriority() == kvrpcpb.CommandPri_High ||
		f.Kind == almostFull && meant.GetDiskFullOpt() != kvrpcpb.DiskFullOpt_NotAllowedOnFull
}

// faults are the rules in force, and how often each method was called.
type faults struct {
	mu     sync.Mutex
	rules  []*fault
	counts map[string]int64
	// follower is the URL of a second member of PD, if one was named.
	follower atomic.Pointer[string]
	// silenced counts how often the streams that give timestamps fell silent. Later ones speak.
	silenced atomic.Int64
	// removed has the ids of the stores that PD does not know any more.
	removed sync.Map
	// async has the keys whose locks are listed as those of async commits, which no test can make.
	async sync.Map
	// replicationTime is that of [Options].
	replicationTime time.Duration
}

func (f *faults) add(rule fault) error {
	if !kinds[rule.Kind] {
		return fmt.Errorf("there is no fault %q", rule.Kind)
	}
	if (rule.Kind == noRegion || rule.Kind == noLeader) && rule.Method != "GetRegion" {
		return fmt.Errorf("%s is no fault of %s", rule.Kind, rule.Method)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rules = append(f.rules, &rule)
	return nil
}

func (f *faults) clear() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rules, f.counts = nil, map[string]int64{}
}

func (f *faults) unmet() (calls int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, rule := range f.rules {
		calls += rule.Count
	}
	return calls
}

// count counts a call that meets no fault.
func (f *faults) count(method string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.counts[method]++
}

// meet counts a call and returns the fault that it meets, if it meets one.
func (f *faults) meet(method string, request any) (fault, bool) {
	meant := contextOf(request)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.counts[method]++
	for _, rule := range f.rules {
		if rule.Method != method || rule.Count == 0 || rule.spares(meant) {
			continue
		}
		if rule.Skip > 0 {
			rule.Skip--
			continue
		}
		rule.Count--
		return *rule, true
	}
	return fault{}, false
}

// intercept lets each call meet its fault. A panic of the store, its way to say "not possible", becomes an error.
func (f *faults) intercept(
	ctx context.Context, request any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler,
) (response any, err error) {
	defer func() {
		if reason := recover(); reason != nil {
			debug.PrintStack()
			err = status.Errorf(codes.Internal, "%s: %v", info.FullMethod, reason)
		}
	}()
	if to, ok := info.Server.(forwarder); ok {
		handle = func(ctx context.Context, request any) (any, error) { return to.forward(ctx, info.FullMethod, request) }
	} else if err := checkCluster(request); err != nil {
		return nil, err
	}
	method := path.Base(info.FullMethod)
	if method == "KvPrewrite" || method == "KvCommit" {
		time.Sleep(f.replicationTime)
	}
	rule, met := f.meet(method, request)
	if !met {
		response, err = handle(ctx, request)
		f.markAsync(response)
		return response, err
	}
	switch rule.Kind {
	case noRegion:
		return &pdpb.GetRegionResponse{Header: &pdpb.ResponseHeader{}}, nil
	case noLeader:
		response, err = handle(ctx, request)
		if found, ok := response.(*pdpb.GetRegionResponse); ok && found != nil {
			found.Leader = nil
		}
		return response, err
	case stranger:
		if contextOf(request).GetClusterId() != 0 {
			return nil, errOtherCluster
		}
		return emptyResponse(info.Server, method), nil
	case refuse:
		return nil, status.Error(codes.Unavailable, "injected: not executed")
	case lose:
		_, _ = handle(ctx, request)
		return nil, status.Error(codes.Unavailable, "injected: the answer is lost")
	case delay:
		time.Sleep(time.Duration(rule.Milliseconds+rand.Int64N(rule.Jitter+1)) * time.Millisecond)
		// As one that was held up on its way: it is carried out also when its sender has gone.
		return handle(context.WithoutCancel(ctx), request)
	case trickle:
		response, err = handle(ctx, request)
		if sized, ok := response.(interface{ Size() int }); ok {
			time.Sleep(time.Duration(rule.Milliseconds*int64(sized.Size()>>10)) * time.Millisecond)
		}
		return response, err
	case hang:
		_, _ = handle(ctx, request)
		<-ctx.Done()
		return nil, ctx.Err()
	case stall:
		<-ctx.Done()
		return nil, ctx.Err()
	}
	return withRegionError(info.Server, method, regionError(rule))
}

func (f *faults) markAsync(response any) {
	listed, _ := response.(*kvrpcpb.ScanLockResponse)
	for _, lock := range listed.GetLocks() {
		if _, marked := f.async.Load(string(lock.Key)); marked {
			lock.UseAsyncCommit = true
		}
	}
}

func regionError(rule fault) *errorpb.Error {
	e := &errorpb.Error{Message: "injected"}
	switch rule.Kind {
	case busy, flowControl:
		e.ServerIsBusy = &errorpb.ServerIsBusy{Reason: "injected", BackoffMs: uint64(rule.Milliseconds)}
	case notLeader:
		e.NotLeader = &errorpb.NotLeader{}
	case epochNotMatch:
		e.EpochNotMatch = &errorpb.EpochNotMatch{}
	case diskFull, almostFull:
		e.DiskFull = &errorpb.DiskFull{Reason: "injected"}
	case regionNotFound:
		e.RegionNotFound = &errorpb.RegionNotFound{}
	}
	return e
}

// withRegionError is the method's response with nothing in it but the error. Every response of TiKV has a field of this
// name, and no interface to set it.
func withRegionError(server any, method string, e *errorpb.Error) (any, error) {
	response := emptyResponse(server, method)
	field := reflect.ValueOf(response).Elem().FieldByName("RegionError")
	if !field.IsValid() {
		return nil, status.Errorf(codes.Internal, "%s has no region error", method)
	}
	field.Set(reflect.ValueOf(e))
	return response, nil
}

// emptyResponse points to a new response of the type that the server's method returns.
func emptyResponse(server any, method string) any {
	return reflect.New(reflect.ValueOf(server).MethodByName(method).Type().Out(0).Elem()).Interface()
}
