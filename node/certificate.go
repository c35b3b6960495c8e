package node

// checkCertificate refuses a certificate that other nodes would reject. A node that
// lists only itself has no other nodes, and gets a warning.
func (n *Node) checkCertificate() error {
	if n.cfg.TLS == nil {
		return nil
	}
	err := n.cfg.TLS.RequireNode()
	if err != nil && len(n.cfg.Peers) == 1 && n.cfg.Peers[0].ID == n.cfg.ID {
		n.log.Warn("other nodes would reject this certificate", "error", err)
		return nil
	}
	return err
}
