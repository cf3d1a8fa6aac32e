// Package access is the wing that decides who may log in, and what they may do. Package rights checks
// passwords for NATS and HTTP, and permissions for HTTP. Package userdiff holds back the users that
// the other members have revoked.
//
// It may import the wing raft.
package access
