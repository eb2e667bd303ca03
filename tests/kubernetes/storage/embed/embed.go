// Package embed has the names of etcd's package embed that Kubernetes' tests use, but runs no server.
//
// Standard input is a socket to ../../test_storage.py, which starts and stops the clusters. Each request and each
// response is one line of JSON.
package embed

import (
	"encoding/json"
	"net/url"
	"os"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

type Config struct {
	WatchProgressNotifyInterval time.Duration
	ClientTLSInfo               transport.TLSInfo // StartEtcd sets it, and the tests then use it for their client.

	// The tests set these fields, which have no effect.
	Name, Dir, InitialCluster             string
	ListenPeerUrls, AdvertisePeerUrls     []url.URL
	ListenClientUrls, AdvertiseClientUrls []url.URL
	UnsafeNoFsync                         bool
	QuotaBackendBytes                     int64 // Only benchmarks set it.
	ZapLoggerBuilder                      any
}

func NewConfig() *Config                             { return &Config{} }
func NewZapLoggerBuilder(any) any                    { return nil }
func (*Config) InitialClusterFromName(string) string { return "" }

// Etcd is a running cluster. It also stands for etcd's types of a server and of a cluster's membership.
type Etcd struct {
	Server   *Etcd
	endpoint string
}

// StartEtcd returns when a new cluster is ready.
func StartEtcd(config *Config) (*Etcd, error) {
	var started struct{ Endpoint, CA, Cert, Key string }
	call(map[string]any{"progress_interval_ms": config.WatchProgressNotifyInterval.Milliseconds()}, &started)
	config.ClientTLSInfo = transport.TLSInfo{TrustedCAFile: started.CA, CertFile: started.Cert, KeyFile: started.Key}
	etcd := &Etcd{endpoint: started.Endpoint}
	etcd.Server = etcd
	return etcd, nil
}

func (e *Etcd) Close()                     { call(map[string]any{"stop": e.endpoint}, &struct{}{}) }
func (e *Etcd) Stop()                      { e.Close() }
func (e *Etcd) Cluster() *Etcd             { return e }
func (e *Etcd) ClientURLs() []string       { return []string{e.endpoint} }
func (*Etcd) ReadyNotify() <-chan struct{} { return closed[struct{}]() }
func (*Etcd) Err() <-chan error            { return closed[error]() }

var (
	calling   sync.Mutex // Tests may run in parallel.
	responses = json.NewDecoder(os.Stdin)
)

func call(request, response any) {
	calling.Lock()
	defer calling.Unlock()
	if err := json.NewEncoder(os.Stdin).Encode(request); err != nil {
		panic(err)
	}
	if err := responses.Decode(response); err != nil {
		panic(err)
	}
}

func closed[T any]() <-chan T {
	channel := make(chan T)
	close(channel)
	return channel
}
