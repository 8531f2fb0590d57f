// Creates policies and tokens through the unmodified github.com/hashicorp/consul/api.
// Prints one line per step that passes. At the first failure, it prints a message and exits with status 1.
//
//	consultokens host:port management-token
package main

import (
	"fmt"
	"os"

	"github.com/hashicorp/consul/api"
)

func main() {
	address, management := os.Args[1], os.Args[2]
	acl := connected(address, management).ACL()

	policy, _, err := acl.PolicyCreate(&api.ACLPolicy{Name: "go", Rules: `service_prefix "go-" { policy = "write" }`}, nil)
	must(err)
	policy.Description = "changed"
	_, _, err = acl.PolicyUpdate(policy, nil)
	must(err)
	found, _, err := acl.PolicyReadByName("go", nil)
	must(err)
	check(found.ID == policy.ID && found.Description == "changed", "policy", found)
	fmt.Println("policy")

	token, _, err := acl.TokenCreate(&api.ACLToken{Policies: []*api.ACLLink{{Name: "go"}}}, nil)
	must(err)
	read, _, err := acl.TokenRead(token.AccessorID, nil)
	must(err)
	read.Description = "changed"
	_, _, err = acl.TokenUpdate(read, nil)
	must(err)
	owner := connected(address, token.SecretID)
	self, _, err := owner.ACL().TokenReadSelf(nil)
	must(err)
	check(self.Description == "changed" && self.Policies[0].ID == policy.ID, "token", self)
	fmt.Println("token")

	must(owner.Agent().ServiceRegister(&api.AgentServiceRegistration{Name: "go-web"}))
	check(owner.Agent().ServiceRegister(&api.AgentServiceRegistration{Name: "web"}) != nil, "a service that the token may not register")
	fmt.Println("rights")

	_, err = acl.TokenDelete(token.AccessorID, nil)
	must(err)
	_, err = acl.PolicyDelete(policy.ID, nil)
	must(err)
	check(owner.Agent().ServiceDeregister("go-web") != nil, "a token that was deleted")
	tokens, _, err := acl.TokenList(nil)
	must(err)
	for _, one := range tokens {
		check(one.AccessorID != token.AccessorID, "a token that was deleted is listed", one)
	}
	fmt.Println("deleted")
}

func connected(address, token string) *api.Client {
	config := api.DefaultConfig()
	config.Address, config.Token = address, token
	client, err := api.NewClient(config)
	must(err)
	return client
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
