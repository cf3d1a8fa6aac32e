package server

import "testing"

func TestGreetingShowsReachableAddresses(t *testing.T) {
	for listen, want := range map[string]string{
		"nats://0.0.0.0:4222":     "nats://127.0.0.1:4222",
		"http://[::]:8080":        "http://127.0.0.1:8080",
		"nats://a:4222,nats://b":  "nats://a:4222,nats://b",
		"nats://broker.test:4222": "nats://broker.test:4222",
	} {
		if got := dialableURL(listen); got != want {
			t.Errorf("dialableURL(%q) is %q, want %q", listen, got, want)
		}
	}
}

// TestHTTPAddress: --http can be an address, a port or a URL.
func TestHTTPAddress(t *testing.T) {
	for text, want := range map[string]string{
		"127.0.0.1:8081":          "127.0.0.1:8081",
		":8081":                   ":8081",
		"8081":                    "127.0.0.1:8081",
		"http://n1:8081":          "n1:8081",
		"http://n1":               "n1:80",
		"https://[fd00::1]:8081/": "[fd00::1]:8081",
	} {
		if got := settingsOf(t, "--http", text, "--certs", "dir").config(nil).HTTP; got != want {
			t.Errorf("with --http %s, the node listens on %s; want %s", text, got, want)
		}
	}
}
