// The client of bursts.py. Usage: bursts [OPTION...] KIND COUNT BYTES CONNECTIONS URL
//
// It starts all calls at once, while the first connection renews a lease, and prints the result as a line of JSON.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"math"
	"strconv"
	"strings"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
)

const ttlSeconds, storedKeys = 10, 20

// A call is one of the calls of a burst. A kind stores what its calls need, and returns their function.
type call func(ctx context.Context, client *clientv3.Client, number int) error
type kind func(ctx context.Context, client *clientv3.Client, bytes int) call

var kinds = map[string]kind{
	"puts": puts, "gets": gets, "replays": replays, "watches": watches, "renewals": renewals, "retries": retries,
}

func main() {
	var files transport.TLSInfo
	flag.StringVar(&files.TrustedCAFile, "ca", "", "file with the CA's certificate, for TLS")
	flag.StringVar(&files.CertFile, "cert", "", "file with the client's certificate")
	flag.StringVar(&files.KeyFile, "key", "", "file with the client's key")
	user := flag.String("user", "", "NAME:PASSWORD")
	limit := flag.Duration("limit", time.Minute, "time after which the remaining calls fail")
	flag.Parse()
	prepare := kinds[flag.Arg(0)]
	if prepare == nil || flag.NArg() != 5 {
		log.Fatal("usage: bursts [OPTION...] puts|gets|replays|watches|renewals|retries COUNT BYTES CONNECTIONS URL")
	}
	argument := func(index int) int { return must(strconv.Atoi(flag.Arg(index))) }
	config := clientv3.Config{Endpoints: flag.Args()[4:], DialTimeout: *limit, Logger: zap.NewNop()}
	if files.TrustedCAFile != "" {
		config.TLS = must(files.ClientConfig())
	}

	setup, cancel := context.WithTimeout(context.Background(), *limit)
	defer cancel()
	if name, password, ok := strings.Cut(*user, ":"); ok {
		// With a password instead of a token, the client would log in again for each stream.
		config.Token = must(must(clientv3.New(config)).Authenticate(setup, name, password)).Token
	}
	clients := make([]*clientv3.Client, argument(3))
	for i := range clients {
		clients[i] = must(clientv3.New(config))
		must(clients[i].Get(setup, "burst/connected"))
	}
	send, count := prepare(setup, clients[0], argument(2)), argument(1)
	lease := must(clients[0].Grant(setup, ttlSeconds)).ID
	leased := fmt.Sprint("burst/lease/", lease)
	must(clients[0].Put(setup, leased, "", clientv3.WithLease(lease)))
	<-must(clients[0].KeepAlive(context.Background(), lease))

	// A deadline would be sent to the server, and give each call a timer there.
	burst, abandon := context.WithCancel(context.Background())
	time.AfterFunc(*limit, abandon)
	began, results, failed, last := time.Now(), make(chan error, count), 0, ""
	for number := range count {
		go func() { results <- send(burst, clients[number%len(clients)], number) }()
	}
	for range count {
		if err := <-results; err != nil {
			failed, last = failed+1, err.Error()
		}
	}
	seconds := time.Since(began).Seconds()
	result := map[string]any{"seconds": seconds, "failed": failed, "error": last, "is_lease_lost": !exists(config, leased)}
	fmt.Println(string(must(json.Marshal(result))))
}

// exists asks on a new connection, because those of the burst may be stalled. Without an answer, it returns false.
func exists(config clientv3.Config, key string) bool {
	ctx, cancel := context.WithTimeout(context.Background(), config.DialTimeout)
	defer cancel()
	client, err := clientv3.New(config)
	if err != nil {
		return false
	}
	found, err := client.Get(ctx, key)
	return err == nil && found.Count == 1
}

// puts write a key each.
func puts(_ context.Context, _ *clientv3.Client, bytes int) call {
	value := strings.Repeat("x", bytes)
	return func(ctx context.Context, client *clientv3.Client, number int) error {
		return errorOf(client.Put(ctx, fmt.Sprint("burst/written/", number), value))
	}
}

// gets read one value each.
func gets(ctx context.Context, client *clientv3.Client, bytes int) call {
	store(ctx, client, bytes)
	return func(ctx context.Context, client *clientv3.Client, number int) error {
		return errorOf(client.Get(ctx, storedKey(number)))
	}
}

// retries are gets that are cancelled after up to half a second, and then repeated, even if they have succeeded.
func retries(ctx context.Context, client *clientv3.Client, bytes int) call {
	get := gets(ctx, client, bytes)
	return func(ctx context.Context, client *clientv3.Client, number int) error {
		impatient, cancel := context.WithTimeout(ctx, time.Duration(1+number%500)*time.Millisecond)
		defer cancel()
		get(impatient, client, number)
		return get(ctx, client, number)
	}
}

// replays each read so many bytes of history on a stream of their own, and send a transaction once it begins to arrive.
func replays(ctx context.Context, client *clientv3.Client, bytes int) call {
	first := store(ctx, client, bytes/storedKeys)
	return func(ctx context.Context, client *clientv3.Client, number int) error {
		history := &pb.WatchCreateRequest{
			Key: []byte("burst/stored/"), RangeEnd: []byte("burst/stored0"), StartRevision: first,
		}
		txn, written := client.Txn(ctx).Then(clientv3.OpPut(fmt.Sprint("burst/written/", number), "")), make(chan error, 1)
		commit := sync.OnceFunc(func() { go func() { written <- errorOf(txn.Commit()) }() })
		if err := watch(ctx, client, history, storedKeys, commit); err != nil {
			return err
		}
		return <-written
	}
}

// watches each open a stream, and wait until their watch is created.
func watches(context.Context, *clientv3.Client, int) call {
	return func(ctx context.Context, client *clientv3.Client, number int) error {
		return watch(ctx, client, &pb.WatchCreateRequest{Key: fmt.Append(nil, "burst/watched/", number)}, 0, nil)
	}
}

// renewals each open a stream, to renew the same lease once.
func renewals(ctx context.Context, client *clientv3.Client, _ int) call {
	lease := must(client.Grant(ctx, 3600)).ID
	return func(ctx context.Context, client *clientv3.Client, _ int) error {
		return errorOf(client.KeepAliveOnce(ctx, lease))
	}
}

// watch opens a stream, and waits for the first response and so many events. The stream stays open.
// Unless notify is nil, it is called for each response with events.
func watch(ctx context.Context, client *clientv3.Client, spec *pb.WatchCreateRequest, events int, notify func()) error {
	stream, err := pb.NewWatchClient(client.ActiveConnection()).Watch(ctx, grpc.MaxCallRecvMsgSize(math.MaxInt32))
	if err != nil {
		return err
	}
	// If this fails, Recv has the reason.
	stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: spec}})
	for {
		response, err := stream.Recv()
		if err != nil {
			return err
		}
		if response.Canceled {
			return errors.New("the watch was cancelled: " + response.CancelReason)
		}
		if len(response.Events) > 0 && notify != nil {
			notify()
		}
		if events -= len(response.Events); events <= 0 {
			return nil
		}
	}
}

// store writes the values that are read, and returns the revision of the first.
func store(ctx context.Context, client *clientv3.Client, bytes int) int64 {
	var revisions [storedKeys]int64
	for number := range revisions {
		revisions[number] = must(client.Put(ctx, storedKey(number), strings.Repeat("x", bytes))).Header.Revision
	}
	return revisions[0]
}

func storedKey(number int) string { return fmt.Sprint("burst/stored/", number%storedKeys) }

func errorOf[T any](_ T, err error) error { return err }

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
