// Writes and reads a key with etcd's Go client. Run it in a Go module, with the files of an invitation in kv/:
//
//	go mod init example && go mod tidy && go run . https://127.0.0.1:2379
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func connect(endpoints []string) (*clientv3.Client, error) {
	files := transport.TLSInfo{TrustedCAFile: "kv/ca.crt", CertFile: "kv/client.crt", KeyFile: "kv/client.key"}
	config, err := files.ClientConfig()
	if err != nil {
		return nil, err
	}
	return clientv3.New(clientv3.Config{Endpoints: endpoints, TLS: config})
}

func main() {
	client, err := connect(os.Args[1:])
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	if _, err := client.Put(ctx, "teams/shop/theme", "dark"); err != nil {
		log.Fatal(err)
	}
	response, err := client.Get(ctx, "teams/shop/theme")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("%s\n", response.Kvs[0].Value)
}
