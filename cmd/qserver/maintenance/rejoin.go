package maintenance

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strconv"
	"strings"

	"qserver/cmd/qserver/cli"
	"qserver/cmd/qserver/config"
	"qserver/cmd/qserver/remote"
	"qserver/internal/apitypes"
	"qserver/internal/fspath"
	"qserver/internal/shell"
	"qserver/replication"
	"qserver/replication/pair"
	"qserver/storage/datadir"
	"qserver/storage/offline"
	"qserver/storage/queue"
	"qserver/storage/ulog"
)

func rejoinCommand() cli.Command {
	return cli.Command{
		Name:  "rejoin",
		Usage: "[flags] DIR HOST:PORT",
		Short: "make a former master a slave",
		Help: `Prepares a former master's data directory DIR to rejoin as a slave after a failover. Stop the
former master first. HOST:PORT is the new master's HTTP address.

If DIR contains records that the new master lacks, rejoin saves them to a file in DIR and
deletes the rest of the data. Otherwise DIR keeps its messages. In either case, the server
follows the new master from its next start, unless its -mhost names another.

  qserver ulog FILE                   print the saved records
  qserver ulog FILE -put HOST:PORT    enqueue their messages on the new master (memcached port)

If the first divergent record is no longer in the update log, DIR is left unchanged.
`,
		Run: rejoin,
	}
}

// fetchEpochs requests a server's replication status and its list of epochs.
func fetchEpochs(
	ctx context.Context, masterClient replication.Client,
) (peer remote.PeerStatus, epochs []queue.Epoch, err error) {
	var status struct {
		remote.PeerStatus
		Epochs []apitypes.Epoch `json:"epochs"`
	}
	if err := remote.Ask(ctx, masterClient, http.MethodGet, "/api/v1/replication", nil, &status); err != nil {
		return peer, nil, err
	}

	for _, epoch := range status.Epochs {
		nonce, err := strconv.ParseUint(epoch.Nonce, 16, 64)
		if err != nil { // a qserver would have sent a hexadecimal number
			return peer, nil, remote.NoAdminPort(masterClient, err)
		}
		epochs = append(epochs, queue.Epoch{Number: epoch.Number, Nonce: nonce, LSN: epoch.LSN})
	}
	return status.PeerStatus, epochs, nil
}

// rejoin implements qserver rejoin, which prepares a former master's data directory to follow the new master.
func rejoin(ctx context.Context, args, environ []string, stdout, stderr io.Writer) error {
	flags := cli.NewFlags("rejoin")
	server := remote.NewServerWithoutAddress(flags, environ)
	operands, err := cli.Parse(flags, args, "DIR", "HOST:PORT")
	if err != nil {
		return err
	}

	var masterAddr string
	parseMasterAddr := config.Address(&masterAddr)
	if err := parseMasterAddr(operands[1]); err != nil {
		return cli.UsageError("rejoin %s: %w", operands[1], err)
	}

	// Port returns a client for the master's HTTP port. It reads credential files, so it must run before useDataDir
	// drops privileges.
	masterClient, err := server.Port(masterAddr)
	if err != nil {
		return err
	}

	dir, err := useDataDir(operands[0])
	if err != nil {
		return err
	}
	return rejoinDir(ctx, dir, masterAddr, adminFlags(flags, masterAddr), masterClient, stdout, stderr)
}

// adminFlags returns the flags with which another command reaches the HTTP port at address as this one does.
func adminFlags(flags *cli.Flags, address string) string {
	words := []string{"-admin", shell.Quote(address)}
	for _, name := range []string{"admin-ca", "repl-secret-file"} {
		if path := flags.Lookup(name).Value.String(); path != "" {
			words = append(words, "-"+name, shell.Quote(path))
		}
	}
	return strings.Join(words, " ")
}

// rejoinDir prepares dir, a former master's data directory, to follow the new master. If dir has log records that the
// new master lacks, it saves them to a file and discards the data.
//
// ReadState, ExportDiverged and Discard each lock the directory; no lock is held between them.
func rejoinDir(
	ctx context.Context, dir, masterAddr, masterFlags string, masterClient replication.Client, stdout, stderr io.Writer,
) error {
	masterStatus, masterEpochs, err := fetchEpochs(ctx, masterClient)
	if err != nil {
		return err
	}

	local, err := offline.ReadState(dir, masterAddr, cli.NewProgress(stderr).Report)
	if err != nil {
		return dataDirError("rejoin", dir, err)
	}

	// Opening the directory has completed the deletion that an interrupted rejoin had begun.
	if local.Position.LSN == 0 {
		return reportEmpty(dir, masterAddr, stdout)
	}

	localHistory := fmt.Sprintf("%x", local.History)
	if localHistory != masterStatus.History {
		return cli.WithCode(cli.ExitNotDone, fmt.Errorf(
			"rejoin %s: it has an unrelated history and shares no records with %s; nothing was changed; "+
				"if it had lost its data, move the directory away, start the server with -mhost, "+
				"and add any jobs that it has accepted since with qserver import", dir, masterAddr))
	}

	// Each promotion begins a new epoch, so the two servers' lists of epochs show where their logs diverged.
	former := formerMaster{dir: dir, state: local, newMaster: masterAddr}
	commonLSN, err := former.lastCommonLSN(ctx, masterClient, masterEpochs, masterStatus.LSN)
	if err != nil {
		return err
	}

	if commonLSN == local.Position.LSN {
		return former.keepData(masterStatus.LSN, stdout)
	}
	return former.exportAndDiscard(commonLSN, masterFlags, stdout)
}

// saveNewMaster makes a server that starts on dir without -mhost follow master. It replaces any saved promotion.
func saveNewMaster(dir, master string) error {
	if err := keepPartners(dir); err != nil {
		return err
	}
	return datadir.WriteRole(dir, datadir.Role{Master: master})
}

// keepPartners records that dir belongs to its pair at its present path. If it has moved, and gets another port too, it
// would otherwise count as a copy, and follow nobody.
func keepPartners(dir string) error {
	partners, found, err := pair.ReadPartners(datadir.PartnersPath(dir))
	if err != nil || !found {
		return err
	}

	if partners.Home.Path, err = filepath.Abs(dir); err != nil {
		return err
	}
	return datadir.WriteFile(datadir.PartnersPath(dir), partners.Encode())
}

const startAdvice = "Start the server. It follows the new master, unless its -mhost names another.\n"

// reportEmpty prepares a directory without records to follow the new master, and points to any that were saved earlier.
func reportEmpty(dir, newMaster string, stdout io.Writer) error {
	if err := saveNewMaster(dir, newMaster); err != nil {
		return dataDirError("rejoin", dir, err)
	}

	_, err := fmt.Fprintf(stdout, "%s has no records. Any that an earlier rejoin has saved are in %s-*\n"+
		startAdvice,
		dir, filepath.Join(dir, datadir.OwnRecordsPrefix))
	return err
}

// formerMaster is the data directory that qserver rejoin prepares.
type formerMaster struct {
	dir       string
	state     offline.State
	newMaster string // host:port
}

// lastCommonLSN finds the last record that both servers have. Each promotion begins an epoch, so their lists of epochs
// usually show it. The logs' checksums correct that result if the servers wrote different records within one epoch.
func (f *formerMaster) lastCommonLSN(
	ctx context.Context, masterClient replication.Client, masterEpochs []queue.Epoch, masterLSN uint64,
) (uint64, error) {
	_, commonByEpochs := replication.OwnRecords(masterEpochs, f.state.Epochs, f.state.Position.LSN)

	localSums := func(lsns []uint64) (ulog.Sums, error) {
		return ulog.SumsOf(datadir.LogPath(f.dir), f.state.Position, lsns)
	}
	masterSums := func(lsns []uint64) (ulog.Sums, error) { return fetchChecksums(ctx, masterClient, lsns) }

	divergence, err := replication.FindDivergence(localSums, masterSums, min(commonByEpochs, masterLSN))
	if err != nil {
		return 0, dataDirError("rejoin", f.dir, err)
	}

	if !divergence.Diverged {
		return commonByEpochs, nil
	}
	if !divergence.Known {
		err := fmt.Errorf("rejoin %s: it and %s have different records in the same epoch, already at %d, "+
			"and one of the update logs does not go back further; nothing was changed; "+
			"to keep its data, move the directory away and start with an empty one",
			f.dir, f.newMaster, divergence.Common)
		return 0, cli.WithCode(cli.ExitNotDone, err)
	}
	return divergence.Common, nil
}

// keepData prepares a directory without divergent records to follow the new master, with its messages intact. It fails
// if the directory is ahead of the new master.
func (f *formerMaster) keepData(masterLSN uint64, stdout io.Writer) error {
	if f.state.Position.LSN > masterLSN {
		err := fmt.Errorf("rejoin %s: it is at record %d, but %s is only at %d in the same epoch: "+
			"that server is not a new master, or is behind; nothing was changed",
			f.dir, f.state.Position.LSN, f.newMaster, masterLSN)
		return cli.WithCode(cli.ExitNotDone, err)
	}

	if err := saveNewMaster(f.dir, f.newMaster); err != nil {
		err = fmt.Errorf("%w; it could still start as a master: repeat the command first", err)
		return dataDirError("rejoin", f.dir, err)
	}

	_, err := fmt.Fprintf(stdout, "%s has no divergent records\n"+startAdvice, f.dir)
	return err
}

// exportAndDiscard saves the records after commonLSN to a file, and only then discards the directory's data. masterFlags
// is the result of adminFlags, for the command that it prints.
func (f *formerMaster) exportAndDiscard(commonLSN uint64, masterFlags string, stdout io.Writer) error {
	divergentCount := f.state.Position.LSN - commonLSN
	path, err := exportPath(f.dir, commonLSN+1, f.state.Position.LSN)
	if err != nil {
		return dataDirError("rejoin", f.dir, err)
	}

	err = offline.ExportDiverged(f.dir, path, f.state.History, commonLSN, f.state.Position, f.state.Names)
	if err == nil {
		err = saveNewMaster(f.dir, f.newMaster) // first, or a crash could leave an empty master
	}
	if errors.Is(err, offline.ErrLogTooShort) {
		err = fmt.Errorf("rejoin %s: %d divergent records after %d: %w; nothing was changed; "+
			"to keep its data, move the directory away and start with an empty one",
			f.dir, divergentCount, commonLSN, err)
		return cli.WithCode(cli.ExitNotDone, err)
	}
	if err != nil {
		return dataDirError("rejoin", f.dir, fmt.Errorf("%w; no data was deleted: repeat the command", err))
	}

	if err := datadir.Discard(f.dir); err != nil {
		err = fmt.Errorf("%w; the divergent records are saved in %s, but the other data is not deleted completely:"+
			" repeat the command, and if it saves the records again, enqueue only one of the files", err, path)
		return dataDirError("rejoin", f.dir, err)
	}

	_, err = fmt.Fprintf(stdout, "%d %s that %s lacks, moved to %s\nTo see them: qserver ulog %s\n"+
		"To enqueue their messages on the new master: qserver ulog %s -put HOST:PORT %s\n"+
		startAdvice,
		divergentCount, cli.Plural(int(divergentCount), "record"), f.newMaster, path, shell.Quote(path),
		shell.Quote(path), masterFlags)
	return err
}

// fetchChecksums requests the checksums of the server's log at the given LSNs.
func fetchChecksums(ctx context.Context, masterClient replication.Client, lsns []uint64) (sums ulog.Sums, err error) {
	var raw json.RawMessage
	if err := remote.Ask(ctx, masterClient, http.MethodGet, replication.SumsURI(lsns), nil, &raw); err != nil {
		return sums, err
	}

	sums, err = replication.ParseSums(raw)
	if err != nil { // a qserver would have sent valid checksums
		return sums, remote.NoAdminPort(masterClient, err)
	}
	return sums, nil
}

// exportPath returns the path of a new file for the records between two LSNs. If the usual name is taken, it appends
// .2, .3 and so on.
func exportPath(dir string, fromLSN, toLSN uint64) (string, error) {
	basePath := filepath.Join(dir, fmt.Sprintf("%s-%d-%d", datadir.OwnRecordsPrefix, fromLSN, toLSN))

	path := basePath
	for suffix := 2; ; suffix++ {
		taken, err := fspath.Taken(path)
		if err != nil {
			return "", err
		}
		if !taken {
			return path, nil
		}

		path = fmt.Sprintf("%s.%d", basePath, suffix)
	}
}
