apiVersion: v2
name: twistedkv
description: A key-value store that is compatible with etcd, with mutual TLS that renews itself.
type: application
version: 1.5.0
kubeVersion: ">=1.25.0-0"
