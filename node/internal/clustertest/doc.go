// Package clustertest is the harness for tests that start nodes: real Raft, disks and NATS servers
// in the test's process, with faults on demand. The tests are in node/test.
//
// A typical test starts a cluster, breaks something, and waits for a condition:
//
//	leader, followers := clustertest.Split(t, clustertest.StartCluster(t, 3))
//	revision := clustertest.Put(t, leader, "k", "v")
//	clustertest.Kill(t, leader, nil)
//	clustertest.WantValue(t, clustertest.AwaitLeader(t, followers), "k", "v", revision)
//
// Helpers fail the test instead of returning errors, limit every wait to [wait.Timeout], and stop
// what they started when the test ends. A package that uses them calls [Main] from its TestMain.
//
// Where to look:
//
//   - config.go, node.go, cluster.go: configure, start, stop and join nodes, and reach their
//     components
//   - network.go: clusters whose connections can be held, slowed down and cut
//   - keys.go, nats.go, http.go: read and write in-process, over NATS and over HTTP
//   - subscriber.go, mirror.go: record what watchers receive
//   - natsserver.go, access.go, certs.go: external NATS servers, users, tokens and certificates
//   - raft.go, storage.go: send Raft requests in a node's name, inspect and corrupt its files
package clustertest
