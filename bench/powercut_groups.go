package main

import (
	"context"
	"fmt"
	"math/rand/v2"

	"qserver/bench/client"
	"qserver/bench/tally"
)

// The message groups and job keys in qserver's load during a power cut.

const (
	cutTenants       = 4
	cutOrderedGroups = 8 // few, so that the next turn of a group comes while a retry holds it
	cutRetryEvery    = 7 // deliveries, of which the worker fails one; odd, because only every second one is from a group

	keyedQueue      = "keyed" // has no worker, so that each key's last version must be waiting
	numJobKeys      = 64
	keyedBodyFormat = "key %d version %d"
)

// groupCounts are the outcome for ordered groups and job keys.
type groupCounts struct {
	ordered, misordered   int // deliveries
	keyChanges, wrongKeys int
}

func (c *groupCounts) add(other groupCounts) {
	c.ordered += other.ordered
	c.misordered += other.misordered
	c.keyChanges += other.keyChanges
	c.wrongKeys += other.wrongKeys
}

// tenantKey returns the key under which to enqueue a message. If the load has groups, every second message goes into a
// tenant's group without a limit, as in "jobs/group=tenant2".
func (r *powerCutRun) tenantKey(_, messageID int) []byte {
	if !r.hasGroups || messageID%2 == 0 {
		return []byte(cutQueue)
	}

	tenant := (messageID / 2) % cutTenants
	return fmt.Appendf(nil, "%s/group=tenant%d", cutQueue, tenant)
}

// orderedProducer returns a function that enqueues two messages into random ordered groups. Only one goroutine may call
// that function, because r.order has no lock.
func (r *powerCutRun) orderedProducer() func(client.Conn) error {
	seed := r.random.Uint64()
	random := rand.New(rand.NewPCG(seed, 0))

	keyInRandomGroup := func(_, messageID int) []byte {
		group := random.IntN(cutOrderedGroups)
		r.order.Assign(messageID, group)
		return fmt.Appendf(nil, "%s/group=order%d/group_limit=ordered", cutQueue, group)
	}

	const messagesPerCall = 2
	return func(conn client.Conn) error {
		return r.enqueue(conn, messagesPerCall, keyInRandomGroup)
	}
}

// jobKey returns the memcached key that addresses the job with the given job key, such as "keyed/key=7".
func jobKey(keyNumber int) []byte { return fmt.Appendf(nil, "%s/key=%d", keyedQueue, keyNumber) }

// keyProducer returns a function that sets or cancels a random job key. Only one goroutine may call that function,
// because r.expectedKeys and r.groupCounts have no lock.
func (r *powerCutRun) keyProducer() func(client.Conn) error {
	const (
		cancelOneIn = 8
		groupCount  = 2 // A set updates the job in place if it names the same group, and otherwise replaces it.
	)

	seed := r.random.Uint64()
	random := rand.New(rand.NewPCG(seed, 0))
	version := 0 // The first set has version 1, because 0 is tally.Canceled.

	return func(conn client.Conn) error {
		keyNumber := random.IntN(numJobKeys)

		// A change is possible once it is sent, and certain once it is acknowledged. If the power fails in between,
		// the final check accepts both outcomes.
		expected := &r.expectedKeys[keyNumber]
		markPossible := expected.Send
		markCertain := expected.Confirm

		if random.IntN(cancelOneIn) == 0 {
			markPossible(tally.Canceled)
			if _, err := conn.Delete(jobKey(keyNumber)); err != nil {
				return err
			}
		} else {
			version++
			markPossible(version)
			key := fmt.Appendf(jobKey(keyNumber), "/group=%d", random.IntN(groupCount))
			body := fmt.Appendf(nil, keyedBodyFormat, keyNumber, version)
			if err := conn.Set(key, noFlags, body); err != nil {
				return err
			}
		}

		markCertain()
		r.groupCounts.keyChanges++
		return nil
	}
}

// checkKeys verifies after a power cut that each job key has the right job. Every set of a key has put a new version
// number in the body. It looks up each key, drains keyedQueue to read the versions, and counts the keys that are wrong
// in r.groupCounts.wrongKeys. The load must have stopped.
func (r *powerCutRun) checkKeys(ctx context.Context) error {
	conn, err := r.connect(ctx)
	if err != nil {
		return err
	}
	defer conn.Close()

	existsByLookup, err := lookUpJobKeys(conn)
	if err != nil {
		return err
	}

	drainedVersions, err := r.drainKeyVersions(ctx)
	if err != nil {
		return err
	}

	for keyNumber, versions := range drainedVersions {
		// A version must be the last acknowledged one, or come from a request that got no response.
		versionsAllowed := r.expectedKeys[keyNumber].Allows(versions)
		existsByDrain := len(versions) > 0
		if !versionsAllowed || existsByLookup[keyNumber] != existsByDrain {
			r.groupCounts.wrongKeys++
		}
	}
	return nil
}

// lookUpJobKeys asks the server which keys have a job.
func lookUpJobKeys(conn client.Conn) (found [numJobKeys]bool, err error) {
	for keyNumber := range found {
		infoKey := append(jobKey(keyNumber), "/info"...)
		info, _, err := conn.Get(infoKey, noWait)
		if err != nil {
			return found, err
		}
		found[keyNumber] = info != nil
	}
	return found, nil
}

// drainKeyVersions returns the versions that the server delivers for each key. It counts a malformed body as a wrong key.
func (r *powerCutRun) drainKeyVersions(ctx context.Context) (versionsByKey [numJobKeys][]int, err error) {
	err = r.drain(ctx, keyedQueue, func(body []byte) {
		var keyNumber, version int
		_, err := fmt.Sscanf(string(body), keyedBodyFormat, &keyNumber, &version)
		isKnownKey := keyNumber >= 0 && keyNumber < numJobKeys
		if err != nil || !isKnownKey {
			r.groupCounts.wrongKeys++
			return
		}

		versionsByKey[keyNumber] = append(versionsByKey[keyNumber], version)
	})
	return versionsByKey, err
}
