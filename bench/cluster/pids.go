package cluster

// PIDs returns the process IDs of the servers.
func (c *Cluster) PIDs() (pids []int) {
	for _, p := range c.processes {
		pids = append(pids, p.cmd.Process.Pid)
	}
	return pids
}
