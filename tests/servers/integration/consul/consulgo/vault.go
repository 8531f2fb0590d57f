package main

import (
	"fmt"
	"strings"

	"github.com/hashicorp/consul/api"
)

// Sends the requests of Vault's Consul storage backend, at start-up and in use.
func vault(clients []*api.Client) {
	one := clients[0]
	// Vault probes for transactions of 128 operations and for get-or-empty.
	operations := make(api.TxnOps, 128)
	for i := range operations {
		operations[i] = &api.TxnOp{KV: &api.KVTxnOp{Verb: api.KVGetOrEmpty, Key: "vault/none"}}
	}
	done, answer, _, err := one.Txn().Txn(operations, nil)
	must(err)
	check(done && len(answer.Results) == 128 && answer.Results[0].KV.Value == nil, "the feature probe", done, answer)
	// Vault advertises this address to the other Vault servers.
	self, err := one.Agent().Self()
	must(err)
	address, _ := self["Member"]["Addr"].(string)
	check(address != "", "an address of this machine", self["Member"])
	// Vault recognizes an oversized value by this text.
	_, _, _, err = one.Txn().Txn(api.TxnOps{{KV: &api.KVTxnOp{Verb: api.KVSet, Key: "vault/large", Value: make([]byte, 600_000)}}}, nil)
	check(err != nil && strings.Contains(err.Error(), "too large"), "a value that is too large", err)
	fmt.Println("vault")
}
