// Registers and discovers services through the unmodified github.com/hashicorp/consul/api.
// Prints one line per step that passes. At the first failure, it prints a message and exits with status 1.
//
//	consulservices host:port host:port …
package main

import (
	"fmt"
	"os"
	"time"

	"github.com/hashicorp/consul/api"
	"github.com/hashicorp/consul/api/watch"
)

func main() {
	clients := make([]*api.Client, len(os.Args)-1)
	for i, address := range os.Args[1:] {
		config := api.DefaultConfig()
		config.Address = address
		client, err := api.NewClient(config)
		must(err)
		clients[i] = client
	}
	one, other := clients[0], clients[len(clients)-1]
	register(one, other)
	watching(one, other)
	maintenance(one, other)
	catalog(one, other)
	events(one, other)
	ending(one, other)
}

func must(err error) {
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func check(holds bool, what string, found ...any) {
	if !holds {
		must(fmt.Errorf("%s: %+v", what, found))
	}
}

func register(one, other *api.Client) {
	name, err := one.Agent().NodeName()
	must(err)
	must(one.Agent().ServiceRegister(&api.AgentServiceRegistration{
		ID: "go-1", Name: "go-web", Tags: []string{"v1"}, Address: "10.0.0.7", Port: 80, Meta: map[string]string{"env": "prod"},
		Checks: api.AgentServiceChecks{{CheckID: "go-ttl", TTL: "60s", DeregisterCriticalServiceAfter: "10m"}},
	}))
	must(one.Agent().ServiceRegisterOpts(&api.AgentServiceRegistration{Name: "go-web", ID: "go-2", Port: 81}, api.ServiceRegisterOpts{ReplaceExistingChecks: true}))
	found, meta, err := other.Health().Service("go-web", "v1", false, &api.QueryOptions{RequireConsistent: true})
	must(err)
	check(len(found) == 1 && meta.KnownLeader && meta.LastIndex > 0, "a registration", found, meta)
	entry := found[0]
	check(entry.Node.Node == name && entry.Service.Address == "10.0.0.7" && entry.Service.Port == 80 && entry.Service.Meta["env"] == "prod", "the service's fields", entry.Service)
	check(entry.Checks.AggregatedStatus() == api.HealthCritical, "the service's health", entry.Checks)
	passing, _, err := other.Health().Service("go-web", "", true, nil)
	must(err)
	check(len(passing) == 1 && passing[0].Service.ID == "go-2" && passing[0].Node.Address != "", "a service without checks", passing)
	must(one.Agent().PassTTL("go-ttl", "fine"))
	passing, _, err = other.Health().Service("go-web", "", true, &api.QueryOptions{Filter: `Service.Meta.env == "prod"`})
	must(err)
	check(len(passing) == 1 && passing[0].Checks.AggregatedStatus() == api.HealthPassing, "a heartbeat", passing)
	services, err := one.Agent().ServicesWithFilter(`Service == "go-web"`)
	must(err)
	check(len(services) == 2 && services["go-1"].Tags[0] == "v1", "the agent's services", services)
	status, info, err := one.Agent().AgentHealthServiceByID("go-1")
	must(err)
	check(status == api.HealthPassing && info.Service.Port == 80, "the agent's view of its health", status, info)
	fmt.Println("register")
}

// Consul's watch plans deliver every change in order.
func watching(one, other *api.Client) {
	plan, err := watch.Parse(map[string]any{"type": "service", "service": "go-watched", "passingonly": true})
	must(err)
	seen := make(chan int, 100)
	plan.Handler = func(index uint64, value any) { seen <- len(value.([]*api.ServiceEntry)) }
	go func() { must(plan.RunWithClientAndHclog(other, nil)) }()
	expect := func(count int) {
		deadline := time.After(20 * time.Second)
		for {
			select {
			case found := <-seen:
				if found == count {
					return
				}
			case <-deadline:
				must(fmt.Errorf("a watch does not show %d instances", count))
			}
		}
	}
	expect(0)
	must(one.Agent().ServiceRegister(&api.AgentServiceRegistration{Name: "go-watched", Check: &api.AgentServiceCheck{TTL: "60s", Status: api.HealthPassing}}))
	expect(1)
	must(one.Agent().FailTTL("service:go-watched", "broken"))
	expect(0)
	must(one.Agent().UpdateTTL("service:go-watched", "whole", api.HealthPassing))
	expect(1)
	must(one.Agent().ServiceDeregister("go-watched"))
	expect(0)
	plan.Stop()
	fmt.Println("watching")
}

func maintenance(one, other *api.Client) {
	must(one.Agent().EnableServiceMaintenance("go-1", "repairs"))
	found, _, err := other.Health().Service("go-web", "v1", false, nil)
	must(err)
	check(found[0].Checks.AggregatedStatus() == api.HealthMaint, "maintenance", found[0].Checks)
	must(one.Agent().DisableServiceMaintenance("go-1"))
	found, _, err = one.Health().Service("go-web", "v1", true, nil)
	must(err)
	check(len(found) == 1, "the end of maintenance", found)
	fmt.Println("maintenance")
}

func catalog(one, other *api.Client) {
	_, err := one.Catalog().Register(&api.CatalogRegistration{
		Node: "go-host", Address: "10.9.9.9", Service: &api.AgentService{Service: "go-db", Port: 5432},
		Checks: api.HealthChecks{{CheckID: "go-db", Name: "db", Status: api.HealthPassing, ServiceID: "go-db"}},
	}, nil)
	must(err)
	services, _, err := other.Catalog().Service("go-db", "", nil)
	must(err)
	check(len(services) == 1 && services[0].Address == "10.9.9.9" && services[0].ServicePort == 5432, "a host without an agent", services)
	names, _, err := other.Catalog().Services(&api.QueryOptions{AllowStale: true})
	must(err)
	_, there := names["go-db"]
	check(there, "the names of services", names)
	node, _, err := other.Catalog().Node("go-host", nil)
	must(err)
	check(node.Node.Address == "10.9.9.9" && len(node.Services) == 1, "a node", node)
	checks, _, err := other.Health().Node("go-host", nil)
	must(err)
	check(len(checks) == 1 && checks[0].ServiceName == "go-db", "a node's checks", checks)
	_, err = one.Catalog().Deregister(&api.CatalogDeregistration{Node: "go-host"}, nil)
	must(err)
	services, _, err = other.Catalog().Service("go-db", "", nil)
	must(err)
	check(len(services) == 0, "a host that is gone", services)
	fmt.Println("catalog")
}

func events(one, other *api.Client) {
	id, _, err := one.Event().Fire(&api.UserEvent{Name: "go-deploy", Payload: []byte("now")}, nil)
	must(err)
	found, _, err := other.Event().List("go-deploy", nil)
	must(err)
	check(len(found) > 0 && found[len(found)-1].ID == id && string(found[len(found)-1].Payload) == "now", "an event", found)
	fmt.Println("events")
}

func ending(one, other *api.Client) {
	must(one.Agent().ServiceDeregister("go-1"))
	must(one.Agent().ServiceDeregister("go-2"))
	found, _, err := other.Health().Service("go-web", "", false, nil)
	must(err)
	check(len(found) == 0, "deregistered services", found)
	fmt.Println("ending")
}
