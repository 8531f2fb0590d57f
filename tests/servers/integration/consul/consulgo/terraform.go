package main

import (
	"bytes"
	"compress/gzip"
	"crypto/md5"
	"encoding/json"
	"fmt"
	"math/rand"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"
)

// Sends the requests of Terraform's Consul backend, in the same order and through the same library. It takes a lock
// with its own session and writes the state in one transaction, or in chunks if that fails as "too large".

const statePath, chunk = "tfstate/project", 524288

type pointer struct {
	Hash   string   `json:"current-hash"`
	Chunks []string `json:"chunks"`
}

func terraform(clients []*api.Client) {
	one, other := clients[0], clients[1]
	lock, session := lockState(one)
	check(lock != nil, "the state is not locked")
	refused, _ := lockState(other)
	check(refused == nil, "a state was locked twice")
	info, _, err := other.KV().Get(statePath+"/.lockinfo", nil)
	must(err)
	check(info != nil && string(info.Value) == session, "the lock holder", info)

	large := make([]byte, 3*chunk/2)
	rand.New(rand.NewSource(1)).Read(large)
	index := writeState(one, 0, large)
	check(bytes.Equal(readState(other), large), "a chunked state")
	var packed bytes.Buffer
	writer := gzip.NewWriter(&packed)
	_, err = writer.Write([]byte(strings.Repeat(`{"version": 4}`, 100_000)))
	must(err)
	must(writer.Close())
	later := writeState(one, index, packed.Bytes())
	check(later > index && bytes.Equal(readState(other), packed.Bytes()), "a compressed state")
	_, _, err = store(other, index, []byte("{}"))
	check(err != nil && strings.Contains(err.Error(), "index is stale"), "a state that another client changed", err)

	must(lock.Unlock())
	_, err = one.KV().Delete(statePath+"/.lockinfo", nil)
	must(err)
	lock, session = lockState(other)
	check(lock != nil, "a state that was unlocked")
	// terraform force-unlock
	_, err = one.Session().Destroy(session, nil)
	must(err)
	for _, suffix := range []string{"/.lock", "/.lockinfo"} {
		_, err = one.KV().Delete(statePath+suffix, nil)
		must(err)
	}
	fmt.Println("terraform")
}

// Returns nil if another client holds the lock.
func lockState(client *api.Client) (*api.Lock, string) {
	session, _, err := client.Session().Create(&api.SessionEntry{Name: api.DefaultLockSessionName, TTL: "15s", LockDelay: time.Millisecond}, nil)
	must(err)
	lock, err := client.LockOpts(&api.LockOptions{
		Key:              statePath + "/.lock",
		Session:          session,
		LockWaitTime:     100 * time.Millisecond,
		LockTryOnce:      true,
		MonitorRetries:   5,
		MonitorRetryTime: 2 * time.Second,
	})
	must(err)
	lost, err := lock.Lock(make(chan struct{}))
	must(err)
	if lost == nil {
		return nil, ""
	}
	_, err = client.KV().Put(&api.KVPair{Key: statePath + "/.lockinfo", Value: []byte(session)}, nil)
	must(err)
	return lock, session
}

// Writes the state if its ModifyIndex equals index (0 means no condition), and returns the new index.
func store(client *api.Client, index uint64, value []byte) (uint64, bool, error) {
	verb := api.KVCAS
	if index == 0 {
		verb = api.KVSet
	}
	done, answer, _, err := client.KV().Txn(api.KVTxnOps{{Verb: verb, Key: statePath, Value: value, Index: index}}, nil)
	if err != nil {
		return 0, strings.Contains(err.Error(), "too large"), err
	}
	if !done {
		return 0, false, fmt.Errorf("%s", answer.Errors[0].What)
	}
	return answer.Results[0].ModifyIndex, false, nil
}

func writeState(client *api.Client, index uint64, state []byte) uint64 {
	old, _, err := client.KV().Get(statePath, nil)
	must(err)
	written, tooLarge, err := store(client, index, state)
	if tooLarge {
		link := pointer{Hash: fmt.Sprintf("%x", md5.Sum(state))}
		for at := 0; at < len(state); at += chunk {
			key := fmt.Sprintf("%s/tfstate.%s/%d", statePath, link.Hash, len(link.Chunks))
			_, err := client.KV().Put(&api.KVPair{Key: key, Value: state[at:min(at+chunk, len(state))]}, nil)
			must(err)
			link.Chunks = append(link.Chunks, key)
		}
		text, err := json.Marshal(link)
		must(err)
		written, _, err = store(client, index, text)
		must(err)
	} else {
		must(err)
	}
	var before pointer
	if old != nil && json.Unmarshal(old.Value, &before) == nil && before.Hash != "" {
		_, err := client.KV().DeleteTree(statePath+"/tfstate."+before.Hash+"/", nil)
		must(err)
	}
	return written
}

func readState(client *api.Client) []byte {
	pair, _, err := client.KV().Get(statePath, nil)
	must(err)
	var link pointer
	if json.Unmarshal(pair.Value, &link) != nil || link.Hash == "" {
		return pair.Value
	}
	var state []byte
	for _, key := range link.Chunks {
		piece, _, err := client.KV().Get(key, nil)
		must(err)
		state = append(state, piece.Value...)
	}
	return state
}
