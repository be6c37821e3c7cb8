package server

import (
	"context"
	"path"

	"github.com/pingcap/kvproto/pkg/errorpb"
	"github.com/pingcap/kvproto/pkg/kvrpcpb"
	"github.com/pingcap/kvproto/pkg/pdpb"
	"github.com/pingcap/kvproto/pkg/tikvpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// forwarder is a server that has one way for all its unary calls, instead of a method for each.
type forwarder interface {
	forward(ctx context.Context, fullMethod string, request any) (any, error)
}

// standIn is a store of a [front].
type standIn struct {
	tikvpb.UnimplementedTikvServer
	front *front
	id    uint64
}

func (s *standIn) forward(ctx context.Context, fullMethod string, request any) (any, error) {
	method := path.Base(fullMethod)
	of := contextOf(request)
	if of.GetPeer() == nil {
		return nil, status.Errorf(codes.InvalidArgument, "%s names no peer of a region", method)
	}
	of.Peer.StoreId, _ = s.front.undisguised(of.Peer.StoreId)
	if s.front.standIn(of.RegionId) != s.id {
		moved := &errorpb.NotLeader{RegionId: of.RegionId, Leader: s.front.disguised(of.RegionId, of.Peer)}
		return withRegionError(s, method, &errorpb.Error{Message: "transferred", NotLeader: moved})
	}
	ctx, cancel := context.WithTimeout(ctx, upstreamTime)
	defer cancel()
	store, err := s.front.real.store(ctx, of.Peer.StoreId)
	if err != nil {
		return nil, err
	}
	response := emptyResponse(s, method)
	if err := store.Invoke(ctx, fullMethod, request, response); err != nil {
		return nil, err
	}
	if answer, ok := response.(interface{ GetRegionError() *errorpb.Error }); ok {
		if moved := answer.GetRegionError().GetNotLeader(); moved != nil {
			moved.Leader = s.front.disguised(of.RegionId, moved.Leader)
		}
	}
	return response, nil
}

// contextOf is what a request to a store says about its region; nil for any other.
func contextOf(request any) *kvrpcpb.Context {
	if r, ok := request.(interface{ GetContext() *kvrpcpb.Context }); ok {
		return r.GetContext()
	}
	return nil
}

// frontPD is the PD of a [front].
type frontPD struct {
	pdpb.UnimplementedPDServer
	front    *front
	entrance *entrance
}

// forward names no real address, at which a client would go past its faults.
func (s *frontPD) forward(ctx context.Context, fullMethod string, request any) (any, error) {
	var asked, standIn uint64
	switch r := request.(type) {
	case *pdpb.GetStoreRequest:
		asked = r.StoreId
		r.StoreId, standIn = s.front.undisguised(asked)
	case *pdpb.GetAllStoresRequest, *pdpb.BatchScanRegionsRequest:
		return nil, status.Errorf(codes.Unimplemented, "%s is not passed on", fullMethod)
	}
	response := emptyResponse(s, path.Base(fullMethod))
	if err := s.front.real.toPD.Invoke(ctx, fullMethod, request, response); err != nil {
		return nil, err
	}
	switch r := response.(type) {
	case *pdpb.GetMembersResponse:
		return s.entrance.members(r.Header), nil
	case *pdpb.GetStoreResponse:
		if refusal := s.entrance.unknown(standIn, r.Header.GetClusterId()); refusal != nil {
			return refusal, nil
		}
		if r.Store != nil {
			r.Store.Id, r.Store.Address = asked, s.entrance.stores[standIn].advertised
		}
	case *pdpb.GetRegionResponse:
		r.Leader = s.front.disguised(r.Region.GetId(), r.Leader)
	case *pdpb.ScanRegionsResponse:
		for i, region := range r.RegionMetas {
			r.Leaders[i] = s.front.disguised(region.Id, r.Leaders[i])
		}
		for _, region := range r.Regions {
			region.Leader = s.front.disguised(region.Region.GetId(), region.Leader)
		}
	}
	return response, nil
}

func (s *frontPD) Tso(stream pdpb.PD_TsoServer) error {
	real, err := s.front.real.pd.Tso(stream.Context())
	if err != nil {
		return err
	}
	return s.entrance.giveTimestamps(stream, func(request *pdpb.TsoRequest) (*pdpb.TsoResponse, error) {
		// Why it could not be sent is what Recv returns.
		_ = real.Send(request)
		return real.Recv()
	})
}
