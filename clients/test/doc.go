// Package clients tests the Python and JavaScript clients, and runs one list of scenarios against
// them and the Go client. The tests have the build tag clients; `make clients` runs them.
package clients
