package server

import (
	"context"
	"math/rand/v2"

	"github.com/pingcap/kvproto/pkg/metapb"
	"github.com/pingcap/kvproto/pkg/pdpb"
	"github.com/tikv/pd/client/clients/router"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// clusterID is the name that PD gives the cluster: each process is another one.
var clusterID = rand.Uint64() | 1

// errOtherCluster has the code with which TiKV refuses a request that names another cluster than its own.
var errOtherCluster = status.Error(codes.InvalidArgument, "this store is of another cluster")

// checkCluster refuses, as PD and TiKV do, a request that is meant for another cluster.
func checkCluster(request any) error {
	if meant := contextOf(request).GetClusterId(); meant != 0 && meant != clusterID {
		return errOtherCluster
	}
	toPD, isToPD := request.(interface{ GetHeader() *pdpb.RequestHeader })
	if !isToPD {
		return nil
	}
	if meant := toPD.GetHeader().GetClusterId(); meant != 0 && meant != clusterID {
		return status.Errorf(codes.FailedPrecondition, "mismatch cluster id, need %d but got %d", clusterID, meant)
	}
	return nil
}

// pd answers as the leader of PD.
type pd struct {
	pdpb.UnimplementedPDServer
	cluster  *cluster
	entrance *entrance
}

func header() *pdpb.ResponseHeader { return &pdpb.ResponseHeader{ClusterId: clusterID} }

func refused(message string) *pdpb.ResponseHeader {
	return &pdpb.ResponseHeader{
		ClusterId: clusterID,
		Error:     &pdpb.Error{Type: pdpb.ErrorType_UNKNOWN, Message: message},
	}
}

func (s *pd) GetMembers(context.Context, *pdpb.GetMembersRequest) (*pdpb.GetMembersResponse, error) {
	return s.entrance.members(header()), nil
}

func (s *pd) Tso(stream pdpb.PD_TsoServer) error {
	return s.entrance.giveTimestamps(stream, func(request *pdpb.TsoRequest) (*pdpb.TsoResponse, error) {
		if err := checkCluster(request); err != nil {
			return nil, err
		}
		count := max(request.GetCount(), 1)
		physical, logical := s.cluster.clock.take(int64(count))
		return &pdpb.TsoResponse{
			Header: header(), Count: count, Timestamp: &pdpb.Timestamp{Physical: physical, Logical: logical},
		}, nil
	})
}

// The keys in the requests below are encoded by the client, as are the borders of regions.

func (s *pd) GetRegion(_ context.Context, r *pdpb.GetRegionRequest) (*pdpb.GetRegionResponse, error) {
	region, leader, _, down := s.cluster.regions.GetRegionByKey(r.GetRegionKey())
	return regionResponse(region, leader, down), nil
}

func (s *pd) GetPrevRegion(_ context.Context, r *pdpb.GetRegionRequest) (*pdpb.GetRegionResponse, error) {
	region, leader, _, down := s.cluster.regions.GetPrevRegionByKey(r.GetRegionKey())
	return regionResponse(region, leader, down), nil
}

func (s *pd) GetRegionByID(_ context.Context, r *pdpb.GetRegionByIDRequest) (*pdpb.GetRegionResponse, error) {
	region, leader, _, down := s.cluster.regions.GetRegionByID(r.GetRegionId())
	return regionResponse(region, leader, down), nil
}

func regionResponse(region *metapb.Region, leader *metapb.Peer, down []*metapb.Peer) *pdpb.GetRegionResponse {
	response := &pdpb.GetRegionResponse{Header: header(), Region: region, Leader: leader}
	for _, peer := range down {
		response.DownPeers = append(response.DownPeers, &pdpb.PeerStats{Peer: peer})
	}
	return response
}

func (s *pd) ScanRegions(_ context.Context, r *pdpb.ScanRegionsRequest) (*pdpb.ScanRegionsResponse, error) {
	response := &pdpb.ScanRegionsResponse{Header: header()}
	for _, region := range s.cluster.regions.ScanRegions(r.GetStartKey(), r.GetEndKey(), int(r.GetLimit())) {
		response.RegionMetas = append(response.RegionMetas, region.Meta)
		response.Leaders = append(response.Leaders, region.Leader)
		response.Regions = append(response.Regions, described(region))
	}
	return response, nil
}

func described(region *router.Region) *pdpb.Region {
	return &pdpb.Region{Region: region.Meta, Leader: region.Leader}
}

func (*pd) IsBootstrapped(context.Context, *pdpb.IsBootstrappedRequest) (*pdpb.IsBootstrappedResponse, error) {
	return &pdpb.IsBootstrappedResponse{Header: header(), Bootstrapped: true}, nil
}

func (s *pd) GetStore(_ context.Context, r *pdpb.GetStoreRequest) (*pdpb.GetStoreResponse, error) {
	if refusal := s.entrance.unknown(r.GetStoreId(), clusterID); refusal != nil {
		return refusal, nil
	}
	store := s.cluster.regions.GetStore(r.GetStoreId())
	return &pdpb.GetStoreResponse{Header: header(), Store: s.entrance.described(store)}, nil
}

func (s *pd) GetAllStores(context.Context, *pdpb.GetAllStoresRequest) (*pdpb.GetAllStoresResponse, error) {
	response := &pdpb.GetAllStoresResponse{Header: header()}
	for _, store := range s.cluster.regions.GetAllStores() {
		response.Stores = append(response.Stores, s.entrance.described(store))
	}
	return response, nil
}
