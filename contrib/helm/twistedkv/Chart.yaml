apiVersion: v2
name: twistedkv
description: A key-value store that is compatible with etcd, with mutual TLS that renews itself.
type: application
version: 2.0.0
kubeVersion: ">=1.25.0-0"
