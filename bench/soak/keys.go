package soak

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"

	"qserver/bench/client"
	"qserver/bench/tally"
)

const (
	keyedQueue = "keyed"
	keyBody    = "round %d version %d"
)

// runKey changes a new job key at random, and then checks which versions are delivered. Rounds must be numbered
// consecutively from 0, because the number is an index into w.pastKeys.
func (w *Workload) runKey(ctx context.Context, conn *client.Roaming, round int) {
	model := w.changeKeyAtRandom(ctx, conn, round)

	var versions []int
	w.drain(ctx, conn, keyedQueue, func(body []byte) {
		var sentInRound, version int
		if _, err := fmt.Sscanf(string(body), keyBody, &sentInRound, &version); err != nil {
			w.tally.Identify(nil) // The tally counts a body that it cannot identify as corrupt.
			return
		}

		fromEarlierRound := sentInRound >= 0 && sentInRound < len(w.pastKeys)
		switch {
		case w.Restarts && fromEarlierRound:
			// A restart may bring back an old job, but not a version that was replaced or canceled.
			w.recordError(ctx, keyChanges, w.pastKeys[sentInRound].check([]int{version}))
		case w.Restarts && slices.Contains(versions, version):
			// A restart may repeat a delivery, so count it only once.
		default:
			versions = append(versions, version)
		}
	})

	w.recordError(ctx, keyChanges, model.check(versions))
	w.pastKeys = append(w.pastKeys, model)
}

// changeKeyAtRandom sends up to eight random commands for one job key, which is the number of the round, and checks
// each response. Each body has a new version number. The result tells which versions may now be waiting in the queue.
func (w *Workload) changeKeyAtRandom(ctx context.Context, conn *client.Roaming, round int) keyModel {
	var model keyModel
	for version := 1; version <= 8; version++ {
		command, request := randomKeyRequest(round, version)
		got, err := w.sendAndRecordError(ctx, conn, keyChanges, request)
		model.tracef("%s: %s, error %v", request, got, err)

		// Count the command as one use of the feature if the model predicted its response, or else record the error.
		changeErr := model.applyResponse(command, version, got, err)
		w.record(ctx, keyChanges, 1, changeErr)
		if err != nil {
			break // the key may have two jobs now, of which a set would replace only one
		}

		w.pace()
	}
	return model
}

// randomKeyRequest picks a command for the round's job key, and formats its request. An example is
// "set keyed/key=3/group=3-0 0 0 17|round 3 version 1", where | stands for a line break.
func randomKeyRequest(round, version int) (command, request string) {
	commands := []string{"set", "add", "replace", "delete"}
	command = commands[rand.N(len(commands))]
	request = fmt.Sprintf("%s %s/key=%d", command, keyedQueue, round)
	if command == "delete" {
		return command, request
	}

	group := rand.N(2) // the same group replaces in place
	body := fmt.Sprintf(keyBody, round, version)
	request += fmt.Sprintf("/group=%d-%d 0 0 %d|%s", round, group, len(body), body)
	return command, request
}

// A keyModel is the expected state of one job key, with a trace of the commands that led to it.
type keyModel struct {
	trace
	versions tally.Key
}

// applyResponse updates k, the expected state of a job key, after a set, add, replace or delete. got and sendErr are
// the results of sending that command with the given version of the job. It returns sendErr if that is set, and
// otherwise an error if got is not the response that the state predicts.
func (k *keyModel) applyResponse(command string, version int, got string, sendErr error) error {
	want, mutates := k.predict(command)
	newVersion := version
	if command == "delete" {
		newVersion = tally.Canceled // the version of a key without a job
	}

	if sendErr != nil {
		if mutates {
			k.markPossible(newVersion) // The command may have taken effect.
		}
		return sendErr
	}
	if got != want {
		return k.wrongResult("the last response is not %s", want)
	}

	if mutates {
		k.markConfirmed(newVersion)
	}
	return nil
}

// markPossible notes that the key may have the given version.
func (k *keyModel) markPossible(version int) { k.versions.Send(version) }

// markConfirmed notes that the server has acknowledged the given version.
func (k *keyModel) markConfirmed(version int) {
	k.versions.Send(version)
	k.versions.Confirm()
}

// predict returns the response that a command should get, and whether the command changes the key's job.
func (k *keyModel) predict(command string) (response string, mutates bool) {
	free := k.versions.Allows(nil) // The key has no job.
	switch {
	case command == "delete" && free:
		return "NOT_FOUND", false
	case command == "delete":
		return "DELETED", true
	case command == "add" && !free, command == "replace" && free:
		return "NOT_STORED", false
	}
	return "STORED", true
}

// check returns an error unless the commands sent so far can explain the delivered versions of the job.
func (k *keyModel) check(delivered []int) error {
	if !k.versions.Allows(delivered) {
		return k.wrongResult("the versions %v were delivered", delivered)
	}
	return nil
}
