package server

import (
	"testing"

	"qserver/replication"
	"qserver/replication/cluster"
)

func TestSnapshotAdviceIgnoresTheText(t *testing.T) {
	const phrase = "cannot create a snapshot"
	for health, want := range map[replicaHealth]bool{
		slaveHealth(replication.SlaveStatus{Error: "reworded", ErrorCode: replication.CodeNoSnapshot}): true,
		slaveHealth(replication.SlaveStatus{Error: phrase, ErrorCode: replication.CodeDiverged}):       false,
		followerHealth(cluster.MemberStatus{State: cluster.StateStalled, SnapshotFailed: true}):        true,
		followerHealth(cluster.MemberStatus{State: cluster.StateFaulty, Error: phrase}):                false,
	} {
		if got := replicaAdvice(health.cause) != ""; got != want {
			t.Errorf("%q is blamed on the leader or master: %v, want %v", health.fault, got, want)
		}
	}
}
