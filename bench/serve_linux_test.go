package main

import "testing"

func TestOtherServersGetTheTimerSlackOfANode(t *testing.T) {
	for _, program := range []string{"etcd", "nats-server"} {
		cmd := serverCommand(program)
		if cmd.Args[0] != "sh" {
			t.Fatalf("%s starts without a shell to set its timer slack: %v", program, cmd)
		}
		cmd.Args = append(cmd.Args[:len(cmd.Args)-3], "cat", "/proc/self/timerslack_ns") // instead of: bench --serve PROGRAM
		if out, err := cmd.CombinedOutput(); err != nil || string(out) != "1000000\n" {
			t.Errorf("%s would have a timer slack of %q ns, want 1 ms: %v", program, out, err)
		}
	}
}
