#!/bin/sh
# Builds Miniflux and its API tests from the Go module proxy, into bin/ beside this file. Needs Go 1.27.
# From v2.3.6 on, the tests start a server of their own and cannot be pointed at a URL.
set -eu

module=miniflux.app/v2@v2.3.3

cd "$(dirname "$0")"
bin=$PWD/bin
mkdir -p "$bin"
export CGO_ENABLED=0 GOWORK=off
go mod download "$module"
cd "$(go env GOMODCACHE)/$module"
go build -o "$bin/miniflux" .
go test -c -vet=off -o "$bin/api.test" ./internal/api
