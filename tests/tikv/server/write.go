package server

import (
	"context"
	"errors"
	"fmt"

	"github.com/pingcap/kvproto/pkg/errorpb"
	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/tikv/client-go/v2/tikvrpc"
)

// KvPrewrite writes locks. It refuses what a real TiKV would treat otherwise, so that no test passes with it.
func (s *store) KvPrewrite(ctx context.Context, r *kvrpcpb.PrewriteRequest) (*kvrpcpb.PrewriteResponse, error) {
	seen := make(map[string]bool, len(r.Mutations))
	for _, mutation := range r.Mutations {
		if seen[string(mutation.Key)] {
			return nil, fmt.Errorf("a prewrite names %q twice, which crashes TiKV 8.5.7", mutation.Key)
		}
		seen[string(mutation.Key)] = true
	}
	if r.TryOnePc || r.UseAsyncCommit {
		return nil, errors.New("a prewrite asks for a one-phase or async commit, which a real TiKV would carry out")
	}
	s.cluster.gc.written(r.StartVersion)
	locked := &s.cluster.locked
	locked.mu.Lock()
	defer locked.mu.Unlock()
	response, err := send[kvrpcpb.PrewriteResponse](ctx, s, tikvrpc.CmdPrewrite, r, r.Context)
	if err == nil && response.RegionError == nil && len(response.Errors) == 0 {
		s.cluster.sizes.add(r.Context.GetRegionId(), r.Mutations)
		for _, mutation := range r.Mutations {
			if mutation.Op != kvrpcpb.Op_CheckNotExists {
				locked.holders[string(mutation.Key)] = r.StartVersion
			}
		}
	}
	return response, err
}

func (s *store) KvCommit(ctx context.Context, r *kvrpcpb.CommitRequest) (*kvrpcpb.CommitResponse, error) {
	return unlock(s, r, func() (*kvrpcpb.CommitResponse, error) {
		return send[kvrpcpb.CommitResponse](ctx, s, tikvrpc.CmdCommit, r, r.Context)
	})
}

func (s *store) KvBatchRollback(
	ctx context.Context, r *kvrpcpb.BatchRollbackRequest,
) (*kvrpcpb.BatchRollbackResponse, error) {
	return unlock(s, r, func() (*kvrpcpb.BatchRollbackResponse, error) {
		return send[kvrpcpb.BatchRollbackResponse](ctx, s, tikvrpc.CmdBatchRollback, r, r.Context)
	})
}

// unlocking is a request that ends the locks of a transaction on some keys.
type unlocking interface {
	GetKeys() [][]byte
	GetStartVersion() uint64
}

// refusable is a response that may say that its request was not executed.
type refusable interface {
	GetRegionError() *errorpb.Error
	GetError() *kvrpcpb.KeyError
}

// unlock executes the request, and has [lockedKeys] forget its keys unless it is refused.
func unlock[Response refusable](s *store, r unlocking, execute func() (Response, error)) (Response, error) {
	locked := &s.cluster.locked
	locked.mu.Lock()
	defer locked.mu.Unlock()
	response, err := execute()
	if err == nil && response.GetRegionError() == nil && response.GetError() == nil {
		locked.release(r.GetKeys(), r.GetStartVersion())
	}
	return response, err
}

func (s *store) KvTxnHeartBeat(
	ctx context.Context, r *kvrpcpb.TxnHeartBeatRequest,
) (*kvrpcpb.TxnHeartBeatResponse, error) {
	return send[kvrpcpb.TxnHeartBeatResponse](ctx, s, tikvrpc.CmdTxnHeartBeat, r, r.Context)
}

// SplitRegion cuts at once, and does not describe the new regions.
func (s *store) SplitRegion(ctx context.Context, r *kvrpcpb.SplitRegionRequest) (*kvrpcpb.SplitRegionResponse, error) {
	for _, key := range r.SplitKeys {
		if _, err := s.cluster.split(ctx, key); err != nil {
			return nil, err
		}
	}
	return &kvrpcpb.SplitRegionResponse{}, nil
}
