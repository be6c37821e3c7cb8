package server

import (
	"bytes"
	"context"
	"math"
	"slices"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/tikv/client-go/v2/tikvrpc"
)

// KvGet tells an absent key from an empty value: the store never sets not_found.
func (s *store) KvGet(ctx context.Context, r *kvrpcpb.GetRequest) (*kvrpcpb.GetResponse, error) {
	response, err := send[kvrpcpb.GetResponse](ctx, s, tikvrpc.CmdGet, r, r.Context)
	if err == nil {
		response.NotFound = response.Value == nil && response.Error == nil && response.RegionError == nil
	}
	return response, err
}

func (s *store) KvBatchGet(ctx context.Context, r *kvrpcpb.BatchGetRequest) (*kvrpcpb.BatchGetResponse, error) {
	return send[kvrpcpb.BatchGetResponse](ctx, s, tikvrpc.CmdBatchGet, r, r.Context)
}

// KvScan leaves out the values of a scan for keys, and reads backward by reading forward: the store knows neither, and
// its own backward scan loses empty values.
func (s *store) KvScan(ctx context.Context, r *kvrpcpb.ScanRequest) (response *kvrpcpb.ScanResponse, err error) {
	scan := func(r *kvrpcpb.ScanRequest) (*kvrpcpb.ScanResponse, error) {
		return send[kvrpcpb.ScanResponse](ctx, s, tikvrpc.CmdScan, r, r.Context)
	}
	if r.Reverse {
		response, err = scanBackward(r, scan)
	} else {
		response, err = scan(r)
	}
	if err == nil && r.KeyOnly {
		for _, pair := range response.Pairs {
			pair.Value = nil
		}
	}
	return response, err
}

// scanner is one scan of the store.
type scanner func(*kvrpcpb.ScanRequest) (*kvrpcpb.ScanResponse, error)

// scanBackward answers a request whose start_key is the upper end, which is not read.
func scanBackward(r *kvrpcpb.ScanRequest, scan scanner) (*kvrpcpb.ScanResponse, error) {
	if len(r.StartKey) == 0 {
		// In TiKV, too, there is nothing below the lowest key.
		return &kvrpcpb.ScanResponse{}, nil
	}
	forward := *r
	forward.StartKey, forward.EndKey = lowestNeeded(r, scan), r.StartKey
	forward.Limit, forward.Reverse = math.MaxInt32, false
	response, err := scan(&forward)
	if err == nil && len(response.Pairs) < int(r.Limit) && !bytes.Equal(forward.StartKey, r.EndKey) {
		// A lock was counted that has become nothing since: that of a deletion, or one that was rolled back.
		forward.StartKey = r.EndKey
		response, err = scan(&forward)
	}
	if err != nil {
		return nil, err
	}
	slices.Reverse(response.Pairs)
	response.Pairs = response.Pairs[:min(len(response.Pairs), int(r.Limit))]
	return response, nil
}

// lowestNeeded is a key from which on a backward scan finds all that it may return now: the end of a log is not found by
// reading all of it.
func lowestNeeded(r *kvrpcpb.ScanRequest, scan scanner) []byte {
	found, err := scan(r)
	if err != nil || r.Limit == 0 || len(found.Pairs) < int(r.Limit) {
		return r.EndKey
	}
	// A lock has no key here, and with nothing in the range the store may name one below it.
	if lowest := found.Pairs[r.Limit-1].Key; bytes.Compare(lowest, r.EndKey) > 0 {
		return lowest
	}
	return r.EndKey
}
