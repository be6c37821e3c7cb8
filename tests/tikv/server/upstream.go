package server

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/pingcap/kvproto/pkg/pdpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

// upstreamTime is how long a real cluster may take for anything.
const upstreamTime = time.Minute

// upstream is the connections to a real cluster. It does not follow a change of PD's leader, or of a store's address.
type upstream struct {
	toPD   *grpc.ClientConn
	pd     pdpb.PDClient
	header *pdpb.RequestHeader

	mu     sync.Mutex
	stores map[uint64]*grpc.ClientConn
}

// connect asks this member of PD who leads, and connects with that one.
func connect(member string) (*upstream, error) {
	first, err := connectInTheClear(member)
	if err != nil {
		return nil, err
	}
	defer func() { _ = first.Close() }()
	ctx, cancel := context.WithTimeout(context.Background(), upstreamTime)
	defer cancel()
	members, err := pdpb.NewPDClient(first).GetMembers(ctx, &pdpb.GetMembersRequest{})
	if err != nil {
		return nil, err
	}
	if len(members.Leader.GetClientUrls()) == 0 {
		return nil, errors.New("PD has no leader")
	}
	leader, err := connectInTheClear(members.Leader.ClientUrls[0])
	if err != nil {
		return nil, err
	}
	return &upstream{
		toPD:   leader,
		pd:     pdpb.NewPDClient(leader),
		header: &pdpb.RequestHeader{ClusterId: members.Header.GetClusterId()},
		stores: map[uint64]*grpc.ClientConn{},
	}, nil
}

func connectInTheClear(address string) (*grpc.ClientConn, error) {
	return grpc.NewClient(strings.TrimPrefix(address, "http://"),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(receivedBytesMax)))
}

// askHTTP returns the body of the answer, if that is a success.
func askHTTP(ctx context.Context, method, url string, body []byte) (string, error) {
	request, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return "", err
	}
	response, err := (&http.Client{Timeout: upstreamTime}).Do(request)
	if err != nil {
		return "", err
	}
	defer func() { _ = response.Body.Close() }()
	answer, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s: %s", url, response.Status, answer)
	}
	return string(answer), err
}

// about is the question to PD for the region of a key.
func (u *upstream) about(key []byte) *pdpb.GetRegionRequest {
	return &pdpb.GetRegionRequest{Header: u.header, RegionKey: regionKey(key)}
}

// store is the connection to the one with this id.
func (u *upstream) store(ctx context.Context, id uint64) (*grpc.ClientConn, error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if connection, known := u.stores[id]; known {
		return connection, nil
	}
	found, err := u.pd.GetStore(ctx, &pdpb.GetStoreRequest{Header: u.header, StoreId: id})
	if err != nil {
		return nil, err
	}
	if found.Store == nil {
		return nil, status.Errorf(codes.Unavailable, "store %d: %s", id, found.Header.GetError().GetMessage())
	}
	connection, err := connectInTheClear(found.Store.Address)
	if err == nil {
		u.stores[id] = connection
	}
	return connection, err
}

func (u *upstream) close() {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, connection := range u.stores {
		_ = connection.Close()
	}
	_ = u.toPD.Close()
}
