// The clients of fleet.py. Usage: fleet MODE COUNT CA CERT KEY URL...
//
// Each mode prints a line when it is ready, and one with its result after the end of its standard input.
package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const ttlSeconds = 10

func main() {
	files := transport.TLSInfo{TrustedCAFile: os.Args[3], CertFile: os.Args[4], KeyFile: os.Args[5]}
	modes := map[string]func(int, *tls.Config, []string) *atomic.Int64{"leases": leases, "storm": storm, "probe": probe}
	result := modes[os.Args[1]](must(strconv.Atoi(os.Args[2])), must(files.ClientConfig()), os.Args[6:])
	fmt.Println("ready")
	must(io.ReadAll(os.Stdin))
	fmt.Println(result.Load())
}

// leases starts clients that each keep a key alive and watch another. It counts those that lose their lease.
func leases(count int, config *tls.Config, urls []string) *atomic.Int64 {
	var lost atomic.Int64
	ctx := context.Background()
	each(count, 8, func() {
		client := must(clientv3.New(clientv3.Config{Endpoints: urls, TLS: config, Logger: zap.NewNop()}))
		lease := must(client.Grant(ctx, ttlSeconds)).ID
		renewals := must(client.KeepAlive(ctx, lease))
		must(client.Put(ctx, fmt.Sprint("fleet/", lease), "", clientv3.WithLease(lease)))
		client.Watch(ctx, "settings")
		go func() {
			for range renewals {
			}
			lost.Add(1)
		}()
	})
	return &lost
}

// storm opens all connections at once, with one request on each. It counts those that fail.
func storm(count int, config *tls.Config, urls []string) *atomic.Int64 {
	var failed atomic.Int64
	each(count, count, func() {
		if _, err := version(httpClient(config), urls[0]); err != nil {
			failed.Add(1)
		}
	})
	return &failed
}

// probe sends so many requests a second on one connection. It records their highest latency in milliseconds.
func probe(perSecond int, config *tls.Config, urls []string) *atomic.Int64 {
	var longest atomic.Int64
	client := httpClient(config)
	must(version(client, urls[0]))
	go func() {
		for range time.Tick(time.Second / time.Duration(perSecond)) {
			began := time.Now()
			must(version(client, urls[0]))
			longest.Store(max(longest.Load(), time.Since(began).Milliseconds()))
		}
	}()
	return &longest
}

func httpClient(config *tls.Config) *http.Client {
	return &http.Client{Timeout: 90 * time.Second, Transport: &http.Transport{TLSClientConfig: config}}
}

func version(client *http.Client, url string) ([]byte, error) {
	response, err := client.Get(url + "/version")
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	return io.ReadAll(response.Body)
}

func each(count, atOnce int, work func()) {
	var all sync.WaitGroup
	running := make(chan struct{}, atOnce)
	for range count {
		running <- struct{}{}
		all.Go(func() { work(); <-running })
	}
	all.Wait()
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
