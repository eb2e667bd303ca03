// Package server imports the package under test, so that "go mod tidy" keeps the modules that its tests need.
package server

import _ "k8s.io/apiserver/pkg/storage/etcd3"
