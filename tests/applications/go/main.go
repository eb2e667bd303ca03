// This program takes a service through its life with Consul's Go library, and prints what the library reads after each
// step, as one line of JSON. The library takes the agent's address, its CA and the token from CONSUL_* variables.
// The argument is a port on loopback that accepts connections, or "keys" to run useKeys instead.
package main

import (
	"encoding/json"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/hashicorp/consul/api"
)

const name, id = "Shop.Orders", "orders-1"

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// report follows the catalog with blocking queries until the service has this status, and prints all views of it.
func report(client *api.Client, step, status string) {
	for options := (api.QueryOptions{}); ; {
		entries, meta, err := client.Health().Service(name, "", false, &options)
		check(err)
		if len(entries) == 0 && status == "" || len(entries) == 1 && entries[0].Checks.AggregatedStatus() == status {
			break
		}
		options = api.QueryOptions{WaitIndex: meta.LastIndex, WaitTime: time.Minute}
	}
	views := map[string]any{"step": step, "services": must(client.Agent().Services()), "checks": must(client.Agent().Checks())}
	var err error
	views["passing"], _, err = client.Health().Service(name, "", true, nil)
	check(err)
	views["health"], _, err = client.Health().Checks(name, nil)
	check(err)
	if status != "" {
		views["service"], _, err = client.Agent().Service(id, nil)
		check(err)
	}
	check(json.NewEncoder(os.Stdout).Encode(views))
}

func main() {
	client := must(api.NewClient(api.DefaultConfig()))
	if os.Args[1] == "keys" {
		useKeys(client)
		return
	}
	port := must(strconv.Atoi(os.Args[1]))
	address := "127.0.0.1:" + os.Args[1]
	agent := client.Agent()

	check(agent.ServiceRegister(&api.AgentServiceRegistration{
		ID: id, Name: name, Address: "127.0.0.1", Port: port, Tags: []string{"v1"}, Meta: map[string]string{"zone": "a"},
		TaggedAddresses: map[string]api.ServiceAddress{"grpc": {Address: "grpc://" + address, Port: port}},
		Checks:          api.AgentServiceChecks{{TCP: address, Interval: "1s"}, {CheckID: "beat", TTL: "10m"}},
	}))
	report(client, "registered", api.HealthCritical)
	check(agent.UpdateTTL("beat", "alive", api.HealthPassing))
	report(client, "alive", api.HealthPassing)
	ready := api.AgentServiceCheck{TTL: "10m"}
	check(agent.CheckRegister(&api.AgentCheckRegistration{ID: "ready", Name: "Ready", ServiceID: id, AgentServiceCheck: ready}))
	report(client, "check added", api.HealthCritical)
	check(agent.CheckDeregister("ready"))
	report(client, "check removed", api.HealthPassing)
	check(agent.EnableServiceMaintenance(id, "new disk"))
	report(client, "maintenance", api.HealthMaint)
	check(agent.DisableServiceMaintenance(id))
	report(client, "back", api.HealthPassing)
	check(agent.ServiceDeregister(id))
	report(client, "deregistered", "")
}
