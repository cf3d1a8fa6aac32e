package consensus

// leaderPace is how much rarer the heartbeats are than by Raft's default, which sends one to each follower every
// tenth to fifth of the heartbeat timeout. Most of what an idle cluster costs is to wake up for them.
const leaderPace = 2

// SetPace must be called when this node has gained or lost leadership. A leader uses its heartbeat timeout for the
// time between heartbeats alone; followers use theirs to notice that the leader is gone.
func (n *Participant) SetPace(leads bool) {
	conf := n.Raft.ReloadableConfig()
	conf.HeartbeatTimeout = n.options.ElectionTimeout
	if leads {
		conf.HeartbeatTimeout *= leaderPace
	}
	conf.ElectionTimeout = conf.HeartbeatTimeout // must not be lower
	if err := n.Raft.ReloadConfig(conf); err != nil {
		n.log.Error("cannot change the heartbeat interval", "error", err)
	}
}
