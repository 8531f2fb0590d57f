package main

import (
	"fmt"
	"strings"

	"github.com/hashicorp/consul/api"
)

// What Vault's storage in Consul asks before and while it uses it.
func vault(clients []*api.Client) {
	one := clients[0]
	// whether transactions take 128 operations, and get-or-empty
	operations := make(api.TxnOps, 128)
	for i := range operations {
		operations[i] = &api.TxnOp{KV: &api.KVTxnOp{Verb: api.KVGetOrEmpty, Key: "vault/none"}}
	}
	done, answer, _, err := one.Txn().Txn(operations, nil)
	must(err)
	check(done && len(answer.Results) == 128 && answer.Results[0].KV.Value == nil, "what can be used", done, answer)
	// the address that the other Vaults are told
	self, err := one.Agent().Self()
	must(err)
	address, _ := self["Member"]["Addr"].(string)
	check(address != "", "an address of this machine", self["Member"])
	// the words by which a value is known to be too large
	_, _, _, err = one.Txn().Txn(api.TxnOps{{KV: &api.KVTxnOp{Verb: api.KVSet, Key: "vault/large", Value: make([]byte, 600_000)}}}, nil)
	check(err != nil && strings.Contains(err.Error(), "too large"), "a value that is too large", err)
	fmt.Println("vault")
}
