package maintenance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"qserver/cmd/qserver/cli"
	"qserver/storage/backupfile"
)

// checkNewest implements qserver check -newest. It prints the name of the newest backup only if that one is intact, so
// that a script never continues with an older one.
func checkNewest(ctx context.Context, names []string, asJSON bool, stdout, stderr io.Writer) error {
	if len(names) == 0 || slices.Contains(names, "-") || asJSON {
		return cli.UsageError("check: -newest needs the names of backup files, and no -json (qserver check -help)")
	}

	headers := make(map[string]backupfile.Header)
	for _, name := range names {
		header, err := readBackupHeader(ctx, name)
		if err != nil {
			return fmt.Errorf("check: cannot tell when %s was taken: %w; to choose among the others, leave it out",
				name, err)
		}
		headers[name] = header
	}

	// Times are in whole seconds. The LSN only breaks ties, because a restore sets it back.
	newest := slices.MaxFunc(names, func(a, b string) int {
		return cmp.Or(headers[a].Created.Compare(headers[b].Created), cmp.Compare(headers[a].LSN, headers[b].LSN))
	})

	fmt.Fprintf(stderr, "the newest backup is %s\n", newest)
	if err := checkBackup(ctx, newest, false /* asJSON */, stderr, stderr); err != nil {
		return err
	}

	_, err := fmt.Fprintln(stdout, newest)
	return err
}

// readBackupHeader returns the header of a backup file, without verifying the rest.
func readBackupHeader(ctx context.Context, name string) (backupfile.Header, error) {
	source, err := openBackup(ctx, name)
	if err != nil {
		return backupfile.Header{}, err
	}
	defer source.close()

	if source.file == nil {
		return backupfile.Header{}, cli.WithCode(cli.ExitData, errors.New("a snapshot does not record its time"))
	}
	return source.file.Header, nil
}
