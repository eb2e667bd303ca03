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

	refused := map[string]bool{}
	_, err = must(client.LockKey(lock)).Lock(nil)
	refused["lock"] = err != nil
	_, err = must(client.LockOpts(&api.LockOptions{Key: lock, Session: "session-1"})).Lock(nil)
	refused["lock with a session"] = err != nil
	_, _, err = client.Session().Create(nil, nil)
	refused["create a session"] = err != nil
	_, _, err = client.Session().Renew("session-1", nil)
	refused["renew a session"] = err != nil
	_, _, _, err = client.Txn().Txn(api.TxnOps{{KV: &api.KVTxnOp{Verb: api.KVSet, Key: lock}}}, nil)
	refused["transaction"] = err != nil
	seen["refused"] = refused

	must(kv.DeleteTree("config/shop/", nil))
	seen["left"] = list()
	check(json.NewEncoder(os.Stdout).Encode(seen))
}
