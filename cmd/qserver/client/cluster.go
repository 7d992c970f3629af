package client

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/config"
	"qserver/cmd/qserver/maintenance"
	"qserver/cmd/qserver/remote"
	"qserver/cmd/qserver/wording"
	"qserver/replication/cluster"
)

func clusterCommand() cli.Command {
	return cli.Command{
		Name:  "cluster",
		Usage: "[add|remove|lead ADDRESS]",
		Short: "show or change a cluster",
		Help: `Without arguments, shows the leader, each follower's lag and any problems. Works on any node.
Exits with 0 only if all nodes work and have caught up, so that one of them can be stopped.
With -json, it exits with 0 even if the cluster is unhealthy: read "healthy" and "problem".
A node whose users, CA or settings differ from the leader's gets a warning, but counts as healthy.
So does a node with a slow disk, as long as it keeps up.

  qserver cluster add ADDRESS      add a node; start it first, with an empty data directory
  qserver cluster remove ADDRESS   remove a node; it exits if it is running
  qserver cluster lead ADDRESS     transfer leadership to a node
  qserver cluster recover DIR      convert a stopped node's data directory for standalone use

To recover after permanently losing a majority, or to return to a single server:
  1. Stop all nodes.
  2. Run qserver cluster recover -look DIR on each. Choose the node with the highest term, then
     the highest entry. If a majority is lost, acknowledged messages that reached only the lost
     nodes are missing, and finished jobs may run again.
  3. Run qserver cluster recover DIR on that node.
  4. Move the other nodes' data away, or they could form a second cluster. Keep it: it may
     have messages that the chosen node lacks.
  5. Start the recovered node without -cluster, or with only its own address in -cluster.
     Then start the other nodes and add each with qserver cluster add.
  6. Once they are added, put the full list back in the recovered node's -cluster. Otherwise it
     would form a second cluster if it ever started empty.

If nodes have changed address and elect no leader, follow the same steps with the new addresses.
No acknowledged message is lost if step 2 compares all nodes.

Never restore a single node from a backup or a disk snapshot: the cluster can lose acknowledged
messages. Start it with an empty data directory instead.

ADDRESS is the node's -cluster-listen address.
`,
		Run: runCluster,
	}
}

// runCluster implements qserver cluster. Without operands, it prints the cluster's status. The actions add, remove and
// lead are requests to a running node, whereas recover works on a stopped node's data directory.
func runCluster(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags, server, asJSON := commonFlags("cluster", "print JSON, as in /api/v1/cluster", environ)
	var recovery maintenance.RecoverOptions
	forRecover := flags.Group("Flags for recover")
	forRecover.BoolVar(&recovery.Look, "look", "print the last log position without changing anything")
	forRecover.BoolVar(&recovery.FromStore, "from-store",
		"if the Raft log is corrupt, continue from the node's store; acknowledged messages that "+
			"were only in that log are lost")
	operands, err := cli.ParseOperands(flags, args)
	if err != nil {
		return err
	}

	if len(operands) == 0 {
		if *asJSON {
			return printClusterJSON(ctx, server, stdout)
		}
		return printClusterText(ctx, server, environ, stdout)
	}

	action, target, err := parseClusterAction(operands)
	if err != nil {
		return err
	}
	if action == "recover" {
		const allowedFlags = "look from-store"
		if err := cli.OnlyFlags(flags, "cluster recover", allowedFlags); err != nil {
			return err
		}
		return maintenance.RecoverNode(target, recovery, stdout, stderr)
	}

	allowedFlags := remote.Flags + " json" // flag names, separated by spaces
	if err := cli.OnlyFlags(flags, "cluster "+action, allowedFlags); err != nil {
		return err
	}

	address, err := parseHostPort(target)
	if err != nil {
		return cli.UsageError("cluster %s %s: %w", action, target, err)
	}
	return changeMembership(ctx, server, action, address, *asJSON, stdout)
}

// parseHostPort returns text if it is a valid host:port.
func parseHostPort(text string) (address string, err error) {
	setAddress := config.Address(&address)
	err = setAddress(text)
	return address, err
}

// parseClusterAction splits one or more operands into a valid action and its target, an address or a data directory.
func parseClusterAction(operands []string) (action, target string, err error) {
	action = operands[0]
	_, changesMembership := membershipChanges[action]
	if !changesMembership && action != "recover" {
		return "", "", cli.UsageError(
			"cluster %s: expected add, remove, lead or recover (qserver cluster -help)", action)
	}

	if len(operands) != 2 {
		return "", "", cli.UsageError(
			"cluster %s: expected one address, or a data directory for recover (qserver cluster -help)", action)
	}
	return action, operands[1], nil
}

// membershipChanges maps an action of qserver cluster to its request and the format of its confirmation.
var membershipChanges = map[string]struct{ method, path, done string }{
	"add":    {http.MethodPost, cluster.MembersPath, "%s is a member; it becomes a voter once it has caught up\n"},
	"remove": {http.MethodDelete, cluster.MembersPath, "%s is no longer a member\n"},
	"lead":   {http.MethodPost, cluster.LeaderPath, "%s leads\n"},
}

// changeMembership asks the cluster to add or remove the node at address, or to make it the leader, and prints the
// result. action must be a key of membershipChanges.
func changeMembership(
	ctx context.Context, server *remote.Server, action, address string, asJSON bool, stdout io.Writer,
) error {
	change := membershipChanges[action]
	uri := change.path + "?" + url.Values{"address": {address}}.Encode()

	raw, err := requestJSON(ctx, server, change.method, uri, nil)
	if refusedWith(err, http.StatusNotFound) {
		// Only the nodes of a cluster have these endpoints.
		return cli.WithCode(cli.ExitNotDone, fmt.Errorf(
			"cluster %s: this server was started without -cluster; select a cluster node with -admin", action))
	}
	if err != nil {
		return err
	}

	if asJSON {
		return json.NewEncoder(stdout).Encode(raw)
	}
	_, err = fmt.Fprintf(stdout, change.done, address)
	return err
}

// printClusterText requests the cluster's status and prints it. It returns an error if the cluster is unhealthy.
func printClusterText(ctx context.Context, server *remote.Server, environ []string, stdout io.Writer) error {
	status, _, err := pollClusterStatus(ctx, server)
	if err != nil {
		return err
	}
	return writeCluster(cli.NewScreen(stdout, environ), &status)
}

// printClusterJSON prints the cluster's status as the server sends it, with the added field "healthy" and, if that is
// false, "problem". An unhealthy cluster is not an error.
func printClusterJSON(ctx context.Context, server *remote.Server, stdout io.Writer) error {
	status, response, pollErr := pollClusterStatus(ctx, server)
	if response == nil { // not even the first request succeeded
		return pollErr
	}

	problem := pollErr
	if problem == nil {
		problem = status.Err()
	}
	if status.Role == "alone" { // a server without a cluster counts as healthy
		problem = nil
	}

	return json.NewEncoder(stdout).Encode(appendHealthFields(response, problem))
}

// pollClusterStatus requests the cluster's status repeatedly, until it knows whether the followers keep up. It also
// returns the last raw response that it has received, even with an error.
func pollClusterStatus(ctx context.Context, server *remote.Server) (cluster.Status, json.RawMessage, error) {
	var response json.RawMessage
	fetchStatus := func() (status cluster.Status, err error) {
		if err := server.Send(ctx, http.MethodGet, cluster.StatusPath, nil, &response); err != nil {
			return status, err
		}
		err = json.Unmarshal(response, &status)
		return status, err
	}

	status, err := cluster.Check(ctx, fetchStatus)
	return status, response, err
}

// appendHealthFields adds "healthy" and any "problem" to a JSON object. Appending keeps the order of the server's
// fields, and those that only a newer server knows.
func appendHealthFields(object json.RawMessage, problem error) json.RawMessage {
	unclosed := bytes.TrimSuffix(object, []byte("}"))
	if problem == nil {
		return append(unclosed, `,"healthy":true}`...)
	}

	text, _ := json.Marshal(problem.Error()) // cannot fail for a string
	return fmt.Appendf(unclosed, `,"healthy":false,"problem":%s}`, text)
}

// writeCluster prints the cluster's status as text. It returns an error if the cluster is unhealthy, so that scripts
// can check the exit code.
func writeCluster(screen cli.Screen, status *cluster.Status) error {
	switch status.Role {
	case "alone":
		_, err := fmt.Fprintln(screen, "This server is not in a cluster: it was started without -cluster.")
		return err
	case "joining":
		return clusterHealthError(status)
	}

	if status.Leader != "" {
		size := len(status.Members)
		fmt.Fprintf(screen, "%s leads %d %s\n\n", status.Leader, size, cli.Plural(size, "server"))
	}

	if err := memberTable(status).Write(screen); err != nil {
		return err
	}

	writeClusterNotes(screen, status)
	return clusterHealthError(status)
}

// writeClusterNotes prints each node's error and advice, and then the warnings about the whole cluster.
func writeClusterNotes(w io.Writer, status *cluster.Status) {
	for _, member := range status.Members {
		if member.Error != "" {
			fmt.Fprintf(w, "\n%s: %s\n", member.Address, member.Error)
		}
		if member.Advice != "" {
			fmt.Fprintf(w, "  %s\n", member.Advice)
		}
	}

	for _, member := range status.Members {
		if member.SlowSyncMS > 0 {
			text := wording.SlowDisk(member.Address, member.SlowSyncMS)
			fmt.Fprintf(w, "\nWARNING: %s\n  %s\n", text, wording.SlowDiskAdvice)
		}
	}

	if count := status.FrequentLeaderChanges; count > 0 {
		fmt.Fprintf(w, "\nWARNING: %s\n  %s\n", wording.LeaderChanges(count), wording.LeaderChangesAdvice)
	}

	if status.FormatHeldBy != "" {
		fmt.Fprintf(w, "\nThe data format is held at %d by %s.\n", status.Format, status.FormatHeldBy)
	}
	if len(status.Members) < 3 {
		fmt.Fprintln(w, "\nWith fewer than three servers, stopping any of them stops the cluster.")
	}
	writeNodeDifferences(w, status)
	writePendingRestarts(w, status)
}

// writeNodeDifferences prints a warning for each node that differs from the leader, and then the remedy.
func writeNodeDifferences(w io.Writer, status *cluster.Status) {
	if len(status.Differences) == 0 {
		return
	}

	for _, member := range status.Members {
		texts := status.DifferencesOf(member.Address)
		if len(texts) > 0 {
			fmt.Fprintf(w, "\nWARNING: %s differs from the leader %s:\n", member.Address, status.Leader)
		}
		for _, text := range texts {
			fmt.Fprintf(w, "  %s\n", text)
		}
	}

	fmt.Fprint(w, `
The leader may be the outdated node, so run qserver init -node NODE -update on
every node, with the current bundle. If you do not use qserver init, correct the
files or flags, and reload for users and CAs, or restart for settings.
`)
}

// memberTable builds the table of each node's state, lag, version and forwarded clients.
func memberTable(status *cluster.Status) *cli.Table {
	// A lag is known only if both the node and the leader have reported their positions.
	leaderResponded := slices.ContainsFunc(status.Members, func(member cluster.MemberStatus) bool {
		return member.Address == status.Leader && member.Reachable
	})

	table := cli.NewTable("server", "state", ">records behind", "version", ">forwarded clients")
	for _, member := range status.Members {
		storeNotOpen := member.State == cluster.StateCatchingUp && member.LSN == 0 && member.Lag == 0
		positionKnown := member.Reachable && !storeNotOpen
		behind := "?"
		if positionKnown && leaderResponded {
			behind = fmt.Sprint(member.Lag)
		}

		state := memberState(&member, status.Leader)
		table.Row(member.Address, state, behind, member.Version, forwardedClients(&member))
	}
	return table
}

// forwardedClients describes how many clients a node forwards, for the last column of qserver cluster.
func forwardedClients(member *cluster.MemberStatus) string {
	switch {
	case member.ForwardedClients != nil:
		return fmt.Sprint(*member.ForwardedClients)
	case member.Version == "":
		return "" // a script that splits the row at spaces would take a "?" for the version
	}
	return "?"
}

// clusterHealthError returns the cluster's problem with the exit code ExitNotDone, or nil if it is healthy.
func clusterHealthError(status *cluster.Status) error {
	if err := status.Err(); err != nil {
		return cli.WithCode(cli.ExitNotDone, err)
	}
	return nil
}

// memberState describes a node for the state column of qserver cluster. leader is the leader's address, or "" if there
// is none.
func memberState(member *cluster.MemberStatus, leader string) string {
	switch {
	case !member.Reachable && member.State == cluster.StateFaulty:
		return "not in cluster"
	case !member.Reachable:
		return "not there"
	case member.Address == leader:
		return "leads"
	case member.State == cluster.StateStalled:
		return "stalled"
	case !member.Voter:
		return "gets a copy"
	case leader == "":
		return "waits for a leader"
	case member.State == cluster.StateCatchingUp:
		return "catching up"
	}
	return "follows"
}
