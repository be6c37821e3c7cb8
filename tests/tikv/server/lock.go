package server

import (
	"bytes"
	"context"
	"errors"
	"math"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/tikv/client-go/v2/testutils"
	"github.com/tikv/client-go/v2/tikvrpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// heldLock is the lock that the transaction holds on the key, or nil.
func (c *cluster) heldLock(key []byte, startTS uint64) *kvrpcpb.LockInfo {
	store := c.client.MvccStore.(interface {
		MvccGetByKey([]byte) *kvrpcpb.MvccInfo
	})
	lock := store.MvccGetByKey(key).GetLock()
	if lock == nil || lock.StartTs != startTS {
		return nil
	}
	return &kvrpcpb.LockInfo{Key: key, PrimaryLock: lock.Primary, LockVersion: startTS, LockType: lock.Type}
}

// KvCheckTxnStatus describes a lock that is alive: the store does not, and clients count on it.
func (s *store) KvCheckTxnStatus(
	ctx context.Context, r *kvrpcpb.CheckTxnStatusRequest,
) (*kvrpcpb.CheckTxnStatusResponse, error) {
	response, err := send[kvrpcpb.CheckTxnStatusResponse](ctx, s, tikvrpc.CmdCheckTxnStatus, r, r.Context)
	if err != nil || response.LockTtl == 0 {
		return response, err
	}
	lock := s.cluster.heldLock(r.PrimaryKey, r.LockTs)
	if lock == nil { // It went between the two looks.
		lock = &kvrpcpb.LockInfo{Key: r.PrimaryKey, PrimaryLock: r.PrimaryKey, LockVersion: r.LockTs}
	}
	lock.LockTtl = response.LockTtl
	response.LockInfo = lock
	return response, nil
}

// timeToLive is the TTL of the lock on the key, in milliseconds. Only the error of a read that meets the lock has it.
func (c *cluster) timeToLive(key []byte) uint64 {
	_, err := c.client.MvccStore.Get(key, math.MaxUint64-1, kvrpcpb.IsolationLevel_SI, nil)
	var locked *testutils.ErrLocked
	if errors.As(err, &locked) {
		return locked.TTL
	}
	return 0
}

// KvScanLock keeps to the range and the limit, and tells how long locks live. The store would look at every record of the
// region, which TiKV does not: a takeover would be timed by how much is stored.
func (s *store) KvScanLock(ctx context.Context, r *kvrpcpb.ScanLockRequest) (*kvrpcpb.ScanLockResponse, error) {
	// Before the epoch is checked: if that is the client's then, it was so here.
	region, _ := s.cluster.regions.GetRegion(r.Context.GetRegionId())
	checked, err := s.KvBatchGet(ctx, &kvrpcpb.BatchGetRequest{Context: r.Context})
	if err != nil || checked.RegionError != nil {
		return &kvrpcpb.ScanLockResponse{RegionError: checked.GetRegionError()}, err
	}
	start, end := within(region, r.StartKey, r.EndKey)
	if len(end) > 0 && bytes.Compare(start, end) >= 0 {
		return &kvrpcpb.ScanLockResponse{}, nil
	}
	locks, err := s.cluster.client.MvccStore.ScanLock(start, end, r.MaxVersion)
	if err != nil {
		return nil, status.Error(codes.Internal, err.Error())
	}
	if r.Limit > 0 {
		locks = locks[:min(len(locks), int(r.Limit))]
	}
	for _, lock := range locks {
		lock.LockTtl = s.cluster.timeToLive(lock.Key)
	}
	return &kvrpcpb.ScanLockResponse{Locks: locks}, nil
}

// KvResolveLock resolves the locks of many transactions one after another: the store takes one at a time.
func (s *store) KvResolveLock(
	ctx context.Context, r *kvrpcpb.ResolveLockRequest,
) (*kvrpcpb.ResolveLockResponse, error) {
	if len(r.TxnInfos) == 0 {
		return send[kvrpcpb.ResolveLockResponse](ctx, s, tikvrpc.CmdResolveLock, r, r.Context)
	}
	response := &kvrpcpb.ResolveLockResponse{}
	for _, txn := range r.TxnInfos {
		one := &kvrpcpb.ResolveLockRequest{Context: r.Context, StartVersion: txn.Txn, CommitVersion: txn.Status}
		answer, err := send[kvrpcpb.ResolveLockResponse](ctx, s, tikvrpc.CmdResolveLock, one, r.Context)
		if err != nil || answer.RegionError != nil || answer.Error != nil {
			return answer, err
		}
	}
	return response, nil
}
