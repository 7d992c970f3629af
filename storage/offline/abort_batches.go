package offline

import (
	"errors"
	"log/slog"

	"qserver/storage/checkpoint"
	"qserver/storage/datadir"
)

// AbortBatches aborts the unfinished batches of the snapshot at path, which lacks the members that joined after it was
// taken. It returns their number, including those that were already aborted.
func AbortBatches(path string) (int, error) {
	file, err := checkpoint.Open(path, slog.New(slog.DiscardHandler))
	if err != nil {
		return 0, datadir.Classify(err)
	}

	batches, err := file.JobBatches()
	if err == nil {
		_, err = file.AbortJobBatches()
	}
	return len(batches), datadir.Classify(errors.Join(err, file.Close()))
}
