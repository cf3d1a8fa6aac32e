// Package private lets our packages share what applications must not use.
//
// Packages fanout, nats and node have a documented API. Each lists all of that in its file
// internal.go, as the methods of what its function Internal returns:
//
//	node.Internal(private.Key{}).Dedicate(&config)
//
// Those methods may change in any release.
package private

// Key is the argument of each function Internal. Other modules cannot import it.
type Key struct{ _ struct{} }

// ProgressUpdate is the nats.UpdateKind which reports that a watch has returned all changes up to
// the update's Revision.
const ProgressUpdate = 255
