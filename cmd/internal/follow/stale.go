package follow

// Stale reports whether the store may hold changes that this source has not received.
func (k *Source) Stale() bool {
	m := k.mirror.Load()
	return m == nil || m.moved.Load() || m.Stale() != nil
}
