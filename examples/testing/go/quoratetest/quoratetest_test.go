package quoratetest

import (
	"net/http"
	"testing"
)

func TestARuleFiresOnce(t *testing.T) {
	cluster := Start(t, "--services", "consul", "--nodes", "1")
	cluster.AddRule(t, Rule{"service": "consul", "action": "error", "operation": "GET", "key": "order", "error": 503})
	for _, want := range []int{503, 404} {
		response, err := http.Get(cluster.Get(t, "CONSUL_HTTP_ADDR") + "/v1/kv/order")
		check(t, err)
		response.Body.Close()
		if response.StatusCode != want {
			t.Errorf("got status %d, want %d", response.StatusCode, want)
		}
	}
}
