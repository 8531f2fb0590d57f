// Package apitests pins the version of Consul's Go client whose tests test_api_suite.py runs.
package apitests

import _ "github.com/hashicorp/consul/api"
