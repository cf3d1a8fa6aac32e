// Package dedicated lets the commands tell a node that it has the process to itself, without adding to the node's public
// API. A node inside an application cannot know how much of the memory is meant for it.
package dedicated

// Flag is embedded in node.Config, so that [Process] can set it.
type Flag bool

func (f *Flag) set() { *f = true }

// Process marks a *node.Config as that of a node that has the process to itself.
func Process(config interface{ set() }) { config.set() }
