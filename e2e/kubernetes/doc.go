// Package kubernetes tests the manifests in deploy/kubernetes without Kubernetes. It decodes them
// with the real API types and, with the build tag docker, runs their containers in Docker.
package kubernetes
