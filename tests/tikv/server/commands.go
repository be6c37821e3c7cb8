package server

import (
	"cmp"
	"context"
	"errors"
	"io"
	"sync"

	"github.com/pingcap/kvproto/pkg/tikvpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// interceptStream serves BatchCommands, for the steps of a transaction: each command is counted, meets faults and is passed on as the
// call that it stands for. Unlike TiKV it takes the next message when the one before is answered.
//
// The streams are counted as BatchCommandsStream. The messages are counted as BatchCommands when they come, as BatchCommandsBroken if not
// all of their answers could be sent, and then as BatchCommandsDone, where any fault ends the stream.
func (f *faults) interceptStream(server any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	store, isStore := server.(tikvpb.TikvServer)
	if !isStore || info.FullMethod != "/tikvpb.Tikv/BatchCommands" {
		return handle(server, stream)
	}
	f.meet("BatchCommandsStream", nil)
	for {
		var message tikvpb.BatchCommandsRequest
		if err := stream.RecvMsg(&message); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		f.meet("BatchCommands", nil)
		err := f.answerAll(store, stream, &message)
		if err != nil {
			f.meet("BatchCommandsBroken", nil)
		}
		if _, ends := f.meet("BatchCommandsDone", nil); ends || err != nil {
			return err
		}
	}
}

// answerAll answers each command as soon as it is done. One that fails as a call breaks the stream, behind the answers of the others.
func (f *faults) answerAll(store tikvpb.TikvServer, stream grpc.ServerStream, message *tikvpb.BatchCommandsRequest) error {
	var running sync.WaitGroup
	var sending sync.Mutex
	failures := make([]error, len(message.Requests))
	for place, command := range message.Requests {
		running.Go(func() {
			answer, err := f.carryOut(stream.Context(), store, command)
			if err == nil {
				sending.Lock()
				defer sending.Unlock()
				err = stream.SendMsg(&tikvpb.BatchCommandsResponse{
					Responses: []*tikvpb.BatchCommandsResponse_Response{answer}, RequestIds: message.RequestIds[place : place+1],
				})
			}
			failures[place] = err
		})
	}
	running.Wait()
	return cmp.Or(failures...)
}

func (f *faults) carryOut(
	ctx context.Context, store tikvpb.TikvServer, command *tikvpb.BatchCommandsRequest_Request,
) (*tikvpb.BatchCommandsResponse_Response, error) {
	type answer = tikvpb.BatchCommandsResponse_Response
	switch command := command.Cmd.(type) {
	case *tikvpb.BatchCommandsRequest_Request_Prewrite:
		response, err := asCall(ctx, f, store, "KvPrewrite", store.KvPrewrite, command.Prewrite)
		return &answer{Cmd: &tikvpb.BatchCommandsResponse_Response_Prewrite{Prewrite: response}}, err
	case *tikvpb.BatchCommandsRequest_Request_Commit:
		response, err := asCall(ctx, f, store, "KvCommit", store.KvCommit, command.Commit)
		return &answer{Cmd: &tikvpb.BatchCommandsResponse_Response_Commit{Commit: response}}, err
	case *tikvpb.BatchCommandsRequest_Request_BatchGet:
		response, err := asCall(ctx, f, store, "KvBatchGet", store.KvBatchGet, command.BatchGet)
		return &answer{Cmd: &tikvpb.BatchCommandsResponse_Response_BatchGet{BatchGet: response}}, err
	case *tikvpb.BatchCommandsRequest_Request_BatchRollback:
		response, err := asCall(ctx, f, store, "KvBatchRollback", store.KvBatchRollback, command.BatchRollback)
		return &answer{Cmd: &tikvpb.BatchCommandsResponse_Response_BatchRollback{BatchRollback: response}}, err
	}
	return nil, status.Errorf(codes.Unimplemented, "%T is not served in BatchCommands", command.Cmd)
}

func asCall[Q, A any](
	ctx context.Context, f *faults, store tikvpb.TikvServer, method string, call func(context.Context, Q) (A, error), request Q,
) (A, error) {
	info := &grpc.UnaryServerInfo{Server: store, FullMethod: "/tikvpb.Tikv/" + method}
	response, err := f.intercept(ctx, request, info, func(ctx context.Context, _ any) (any, error) { return call(ctx, request) })
	typed, _ := response.(A)
	return typed, err
}
