// Registers an instance with etcd's endpoints.Manager, and calls a service through etcd's name resolver for gRPC.
//
// Arguments: the cluster's URL, and the address to register as an instance of "go". The instances of "kv" must be
// members. It prints the ID of each member that has answered, and ends when two have.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.etcd.io/etcd/client/v3/naming/resolver"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client := must(clientv3.NewFromURL(os.Args[1]))
	manager := must(endpoints.NewManager(client, "services/go"))
	must(0, manager.AddEndpoint(ctx, "services/go/one", endpoints.Endpoint{Addr: os.Args[2]}))
	connection := must(grpc.NewClient(
		"etcd:///services/kv",
		grpc.WithResolvers(must(resolver.NewBuilder(client))),
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDefaultServiceConfig(`{"loadBalancingPolicy": "round_robin"}`),
	))
	for seen := map[uint64]bool{}; len(seen) < 2; time.Sleep(10 * time.Millisecond) {
		status := must(pb.NewMaintenanceClient(connection).Status(ctx, &pb.StatusRequest{}, grpc.WaitForReady(true)))
		if id := status.Header.MemberId; !seen[id] {
			seen[id] = true
			fmt.Println(id)
		}
	}
}
