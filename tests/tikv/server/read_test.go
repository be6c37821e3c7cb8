package server

import (
	"testing"

	"github.com/pingcap/kvproto/pkg/kvrpcpb"
)

// A short answer tells a client that there is no more.
func TestABackwardScanIsNotShortWhenADeletionIsCommittedMeanwhile(t *testing.T) {
	c := start(t, Options{})
	for _, key := range []string{"a", "b", "c", "d"} {
		c.put(key, "1")
	}
	store, region := c.at("a")
	deletion, key := c.now(), []byte("d")
	_, err := store.KvPrewrite(c.ctx, &kvrpcpb.PrewriteRequest{
		Context: region, Mutations: []*kvrpcpb.Mutation{{Op: kvrpcpb.Op_Del, Key: key}}, PrimaryLock: key, StartVersion: deletion,
	})
	must(t, err)
	commit := &kvrpcpb.CommitRequest{Context: region, Keys: [][]byte{key}, StartVersion: deletion, CommitVersion: c.now()}
	thenCommit := func(r *kvrpcpb.ScanRequest) (*kvrpcpb.ScanResponse, error) {
		response, err := store.KvScan(c.ctx, r)
		must(t, err)
		_, err = store.KvCommit(c.ctx, commit)
		return response, err
	}
	request := &kvrpcpb.ScanRequest{Context: region, StartKey: []byte("z"), EndKey: []byte("a"), Limit: 2, Reverse: true, Version: c.now()}
	response, err := scanBackward(request, thenCommit)
	must(t, err)
	if pairs := response.Pairs; len(pairs) != 2 || string(pairs[0].Key) != "c" || string(pairs[1].Key) != "b" {
		t.Errorf("%v, want c and b", pairs)
	}
}
