package cluster

import "qserver/replication/secretkey"

// The simulations start hundreds of nodes, and would spend most of their time deriving the same key.
func init() { secretkey.ScryptCost = 2 }
