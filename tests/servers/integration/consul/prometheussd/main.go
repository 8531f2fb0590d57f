// Discovers targets with Prometheus's unmodified Consul and Eureka service discovery.
// Prints one line of JSON per change, which maps each address to its labels.
//
//	prometheussd consul host:port [service …]
//	prometheussd eureka http://host:port/eureka
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/config"
	"github.com/prometheus/common/model"
	"github.com/prometheus/common/promslog"
	"github.com/prometheus/prometheus/discovery"
	"github.com/prometheus/prometheus/discovery/consul"
	"github.com/prometheus/prometheus/discovery/eureka"
	"github.com/prometheus/prometheus/discovery/targetgroup"
)

func configured(kind, address string, services []string) discovery.Config {
	if kind == "eureka" {
		found := eureka.DefaultSDConfig
		found.Server = address
		found.RefreshInterval = model.Duration(time.Second)
		found.HTTPClientConfig = config.DefaultHTTPClientConfig
		return &found
	}
	found := consul.DefaultSDConfig
	found.Server = address
	found.Services = services
	found.RefreshInterval = model.Duration(time.Second)
	found.HTTPClientConfig = config.DefaultHTTPClientConfig
	return &found
}

func main() {
	wanted := configured(os.Args[1], os.Args[2], os.Args[3:])
	registerer := prometheus.NewRegistry()
	refresh := discovery.NewRefreshMetrics(registerer)
	must(refresh.Register())
	metrics := wanted.NewDiscovererMetrics(registerer, refresh)
	must(metrics.Register())
	discoverer, err := wanted.NewDiscoverer(discovery.DiscovererOptions{Logger: promslog.New(&promslog.Config{}), Metrics: metrics, SetName: "test"})
	must(err)
	updates := make(chan []*targetgroup.Group)
	go discoverer.Run(context.Background(), updates)
	known := map[string]*targetgroup.Group{}
	for groups := range updates {
		for _, group := range groups {
			known[group.Source] = group
		}
		targets := map[model.LabelValue]model.LabelSet{}
		for _, group := range known {
			for _, target := range group.Targets {
				targets[target[model.AddressLabel]] = group.Labels.Merge(target)
			}
		}
		text, err := json.Marshal(targets)
		must(err)
		fmt.Println(string(text))
	}
}

func must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}
