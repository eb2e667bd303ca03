package main

import (
	"encoding/json"
	"os"
	"time"

	"github.com/hashicorp/consul/api"
)

// result drops the metadata of a response.
func result[T, Meta any](value T, _ Meta, err error) T {
	return must(value, err)
}

func pair(key, value string, index uint64) *api.KVPair {
	return &api.KVPair{Key: key, Value: []byte(value), ModifyIndex: index}
}

// useKeys reads and changes the keys below config/, and prints the result of each step in one JSON object.
func useKeys(client *api.Client) {
	const colour, size, lock = "config/shop/colour", "config/shop/size", "config/lock"
	kv, seen := client.KV(), map[string]any{}
	list := func() map[string]string {
		values := map[string]string{}
		for _, found := range result(kv.List("config/", nil)) {
			values[found.Key] = string(found.Value)
		}
		return values
	}

	seen["missing"] = result(kv.Get(size, nil))
	must(kv.Put(pair("config/shop/a b/ü?", "", 0), nil))
	seen["create"] = []bool{result(kv.CAS(pair(size, "S", 0), nil)), result(kv.CAS(pair(size, "M", 0), nil))}
	small := result(kv.Get(size, nil)).ModifyIndex
	seen["update"] = []bool{result(kv.CAS(pair(size, "L", small), nil)), result(kv.CAS(pair(size, "XL", small), nil))}
	seen["list"] = list()
	seen["keys"] = result(kv.Keys("config/shop/", "/", nil))
	large := result(kv.Get(size, nil))
	seen["delete"] = []bool{result(kv.DeleteCAS(pair(size, "", small), nil)), result(kv.DeleteCAS(large, nil))}

	// A query that does not wait for the delayed write returns the old value.
	_, meta, err := kv.Get(colour, nil)
	check(err)
	time.AfterFunc(300*time.Millisecond, func() { must(kv.Put(pair(colour, "blue", 0), nil)) })
	seen["awaited"] = string(result(kv.Get(colour, &api.QueryOptions{WaitIndex: meta.LastIndex})).Value)

	first := must(client.LockKey(lock))
	second := must(client.LockOpts(&api.LockOptions{Key: lock, LockTryOnce: true, LockWaitTime: time.Millisecond}))
	held := []bool{must(first.Lock(nil)) != nil, must(second.Lock(nil)) != nil}
	check(first.Unlock())
	lost := must(second.Lock(nil))
	seen["held"] = append(held, lost != nil)

	session := result(kv.Get(lock, nil)).Session
	guardedWrite := func() bool {
		committed, _, _, err := client.Txn().Txn(api.TxnOps{
			{KV: &api.KVTxnOp{Verb: api.KVCheckSession, Key: lock, Session: session}},
			{KV: &api.KVTxnOp{Verb: api.KVSet, Key: size}},
		}, nil)
		return must(committed, err)
	}
	whileHeld := guardedWrite()
	must(client.Session().Destroy(session, nil))
	<-lost
	seen["guarded"] = []bool{whileHeld, guardedWrite()}
	must(kv.Delete(lock, nil))

	must(kv.DeleteTree("config/shop/", nil))
	seen["left"] = list()
	check(json.NewEncoder(os.Stdout).Encode(seen))
}
