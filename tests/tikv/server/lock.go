package server

import (
	"context"
	"errors"
	"math"

	"github.com/pingcap/kvproto/pkg/errorpb"
	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/pingcap/kvproto/pkg/metapb"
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
	if locked, ok := errors.AsType[*testutils.ErrLocked](err); ok {
		return locked.TTL
	}
	return 0
}

// regionOf is the region that a request names, or why this store does not answer for it.
func (s *store) regionOf(ctx context.Context, of *kvrpcpb.Context) (*metapb.Region, *errorpb.Error, error) {
	// Before the epoch is checked: if that is the client's then, it was so here.
	region, _ := s.cluster.regions.GetRegion(of.GetRegionId())
	checked, err := s.KvBatchGet(ctx, &kvrpcpb.BatchGetRequest{Context: of})
	return region, checked.GetRegionError(), err
}

// KvScanLock keeps to the range and the limit, tells how long locks live, and looks at [lockedKeys] alone.
func (s *store) KvScanLock(ctx context.Context, r *kvrpcpb.ScanLockRequest) (*kvrpcpb.ScanLockResponse, error) {
	locked := &s.cluster.locked
	locked.mu.Lock()
	defer locked.mu.Unlock()
	region, refusal, err := s.regionOf(ctx, r.Context)
	if err != nil || refusal != nil {
		return &kvrpcpb.ScanLockResponse{RegionError: refusal}, err
	}
	start, end := within(region, r.StartKey, r.EndKey)
	response := &kvrpcpb.ScanLockResponse{}
	for _, key := range locked.between(start, end, func(startTS uint64) bool { return startTS <= r.MaxVersion }) {
		if r.Limit > 0 && len(response.Locks) == int(r.Limit) {
			break
		}
		locks, err := s.cluster.client.MvccStore.ScanLock(key, next(key), r.MaxVersion)
		if err != nil {
			return nil, status.Error(codes.Internal, err.Error())
		}
		for _, lock := range locks {
			lock.LockTtl = s.cluster.timeToLive(key)
			response.Locks = append(response.Locks, lock)
		}
	}
	return response, nil
}

// KvResolveLock commits or rolls back all locks that the transactions have in the region, and looks at [lockedKeys] alone.
func (s *store) KvResolveLock(
	ctx context.Context, r *kvrpcpb.ResolveLockRequest,
) (*kvrpcpb.ResolveLockResponse, error) {
	locked := &s.cluster.locked
	locked.mu.Lock()
	defer locked.mu.Unlock()
	region, refusal, err := s.regionOf(ctx, r.Context)
	if err != nil || refusal != nil {
		return &kvrpcpb.ResolveLockResponse{RegionError: refusal}, err
	}
	txns := r.TxnInfos
	if len(txns) == 0 {
		txns = []*kvrpcpb.TxnInfo{{Txn: r.StartVersion, Status: r.CommitVersion}}
	}
	start, end := within(region, nil, nil)
	for _, txn := range txns {
		keys := locked.between(start, end, func(startTS uint64) bool { return startTS == txn.Txn })
		for _, key := range keys {
			if err := s.cluster.client.MvccStore.ResolveLock(key, next(key), txn.Txn, txn.Status); err != nil {
				return nil, status.Error(codes.Internal, err.Error())
			}
		}
		locked.release(keys, txn.Txn)
	}
	return &kvrpcpb.ResolveLockResponse{}, nil
}
