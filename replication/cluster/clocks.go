package cluster

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"qserver/internal/wallclock"
)

// newClockRound, its callees and clockRound's methods run under n.offsets.mu. Callers of the other functions must not
// hold it.

// Every Info carries its node's time. Whenever a node has asked the other voters for theirs, compareClocks derives the
// majority's time, on which the store then runs. That alone protects the jobs, so clocks play no part in elections. See
// docs/clocks.md.

const (
	maxClockOffset     = time.Minute // a clock that is further from a time does not agree with it
	clockTransferPause = time.Minute // limits the disruption if leadership keeps returning to a node with a wrong clock

	// maxMedianRange is how far apart the possible medians may be, such as the clocks of two remaining nodes. It allows
	// for drift, which would otherwise stop all expiry until someone sets the clocks.
	maxMedianRange = 10 * time.Second

	// maxRememberedOffset is how far two nodes' majority's times may differ. Each can be off by a round trip.
	maxRememberedOffset = wallclock.Tolerance + queryTimeout
)

// clockReport is a node's time, in Unix microseconds.
type clockReport struct {
	System   int64 `json:"system_us"`
	Majority int64 `json:"majority_us,omitempty"` // 0: unknown
	Disputed bool  `json:"disputed,omitempty"`    // the node doubts Majority

	sent, received time.Time // by the node that asked; the report was made at an unknown moment between them
}

// noteRoundTrip records that the report was requested at sent and has just arrived, so that comparisons can allow for
// the network's delay.
func (r *clockReport) noteRoundTrip(sent time.Time) {
	r.sent = sent
	r.received = time.Now()
}

// disagreesWithMajority reports whether the node knows that its clock disagrees with the majority.
func (r clockReport) disagreesWithMajority() bool {
	if !r.hasAgreedTime() {
		return false
	}

	systemTime := time.UnixMicro(r.System)
	majorityTime := time.UnixMicro(r.Majority)
	return systemTime.Sub(majorityTime).Abs() > maxClockOffset
}

// hasAgreedTime reports whether the node knows a time on which a majority has agreed.
func (r clockReport) hasAgreedTime() bool { return r.Majority != 0 }

// clockOffsets is the result of the last comparison.
type clockOffsets struct {
	mu                sync.Mutex // held during a comparison
	byAddress         map[string]wallclock.Offset
	majorityTimeStale atomic.Bool // the last majority's time is no longer valid; lasts until the clocks agree
}

// Clock returns the clock of the node's store.
func (n *Node) Clock() *wallclock.Clock { return &n.clock }

// ClockOffsets returns how far the voters' clocks are from this node's Clock, by address. It omits voters that did not
// respond to the last comparison.
func (n *Node) ClockOffsets() map[string]wallclock.Offset {
	n.offsets.mu.Lock()
	defer n.offsets.mu.Unlock()
	return maps.Clone(n.offsets.byAddress)
}

// WrongClocks returns a warning for the operator about each voter whose clock is wrong, by address.
func (n *Node) WrongClocks() map[string]string {
	// Describe the time with which the clocks were compared.
	reference := "the majority"
	if _, known := n.clock.Majority(time.Now()); !known {
		reference = "that of " + n.Address
	} else if !n.clock.Trusted() {
		reference = "the time that " + n.Address + " uses"
	}
	if !n.clock.Trusted() {
		reference += ", and either may be wrong; nothing expires until a majority of the clocks agree"
	}

	wrong := make(map[string]string)
	for address, offset := range n.ClockOffsets() {
		if offset.Wrong() {
			wrong[address] = offset.Describe(address, reference)
		}
	}
	return wrong
}

// reportClock returns this node's system time and, if it is known, the majority's time.
func (n *Node) reportClock() clockReport {
	now := time.Now()
	report := clockReport{System: n.clock.System(now).UnixMicro()}

	if majority, known := n.clock.Majority(now); known {
		report.Majority = majority.UnixMicro()
		report.Disputed = n.offsets.majorityTimeStale.Load()
	}
	return report
}

// clockRound is the input of one comparison.
type clockRound struct {
	at       time.Time              // when they are compared
	quorum   int                    // the size of a majority
	readings map[string]clockReport // by address
	alone    bool                   // this node is the only voter
}

// newClockRound gathers the input for one comparison of the voters' clocks: this node's time, and the times in the
// responses of peers. It leaves out nodes that have no vote or did not respond.
func (n *Node) newClockRound(peers []Peer) clockRound {
	voters := n.voters()
	round := clockRound{
		quorum:   len(voters)/2 + 1,
		readings: make(map[string]clockReport),
		alone:    len(voters) == 1 && string(voters[0].ID) == n.self.ID,
	}

	// Treat this node's own time as one more response, with a round trip of almost zero.
	sent := time.Now()
	own := Peer{Info: Info{ID: n.self.ID, Clock: n.reportClock()}}
	own.Info.Clock.noteRoundTrip(sent)
	peers = append([]Peer{own}, peers...)

	for _, voter := range voters {
		i := slices.IndexFunc(peers, func(peer Peer) bool {
			return peer.Err == nil && peer.Info.ID == string(voter.ID)
		})
		if i >= 0 {
			round.readings[hostPort(voter.Address)] = peers[i].Info.Clock
		}
	}

	round.at = time.Now()
	return round
}

// offsetFrom returns how far reported, one of the reading's times in Unix microseconds, is ahead of a clock that shows
// now at the moment r.at. The result is negative if it is behind. Any difference that the request's round trip could
// explain is left out.
func (r *clockRound) offsetFrom(reading clockReport, reported int64, now time.Time) time.Duration {
	// The voter read its clock at some moment between the request and the response.
	minAge := r.at.Sub(reading.received)
	maxAge := r.at.Sub(reading.sent)

	// By r.at, that clock shows a time in this range.
	earliest := time.UnixMicro(reported).Add(minAge)
	latest := time.UnixMicro(reported + 1).Add(maxAge) // +1, because reported was rounded down

	return wallclock.Proven(earliest.Sub(now), latest.Sub(now))
}

// systemClockOffset returns how far a voter's system clock is ahead of now. It is negative if that clock is behind.
func (r *clockRound) systemClockOffset(reading clockReport, now time.Time) time.Duration {
	return r.offsetFrom(reading, reading.System, now)
}

// agreedTimeOffset returns how far the majority's time, as a voter remembers it, is ahead of now.
func (r *clockRound) agreedTimeOffset(reading clockReport, now time.Time) time.Duration {
	return r.offsetFrom(reading, reading.Majority, now)
}

// countAgreeing counts the voters whose system clocks are within maxClockOffset of now.
func (r *clockRound) countAgreeing(now time.Time) (count int) {
	for _, reading := range r.readings {
		if r.systemClockOffset(reading, now).Abs() <= maxClockOffset {
			count++
		}
	}
	return count
}

// maxClockLead returns how far the latest clock is ahead of now, or 0.
func (r *clockRound) maxClockLead(now time.Time) (furthest time.Duration) {
	for _, reading := range r.readings {
		furthest = max(furthest, r.systemClockOffset(reading, now))
	}
	return furthest
}

// medianRange returns bounds for how far the median of the voters' clocks is ahead of now. They can differ if readings
// are missing, or the number of voters is even. For example, if two of three voters report offsets of 1s and 4s, the
// median is between 1s and 4s. A majority must have reported.
func (r *clockRound) medianRange(now time.Time) (least, most time.Duration) {
	var offsets []time.Duration
	for _, reading := range r.readings {
		offsets = append(offsets, r.systemClockOffset(reading, now))
	}
	slices.Sort(offsets)

	least = offsets[len(offsets)-r.quorum] // a majority is at least this far ahead
	most = offsets[r.quorum-1]             // a majority is at most this far ahead
	return least, most
}

// agreedMedian works out the cluster's time as the median of the voters' system clocks. now is this node's best
// estimate so far. agreed reports whether the median is usable: it is known to within maxMedianRange, and a majority of
// the clocks is close to it.
func (r *clockRound) agreedMedian(now time.Time) (median time.Time, agreed bool) {
	if !r.quorumReportedTime() {
		return time.Time{}, false
	}

	// If two of three clocks are 1s and 4s ahead and the third is unknown, the median is 1s to 4s ahead. Take the
	// smallest correction, 1s, so that the time moves only if a majority is ahead of it, or a majority is behind.
	least, most := r.medianRange(now)
	smallestCorrection := wallclock.Proven(least, most)
	median = now.Add(smallestCorrection)

	// Each offset was rounded toward now, to allow for network delay. So measure the range again from the median.
	least, most = r.medianRange(median)
	precise := most-least < maxMedianRange
	return median, precise && r.countAgreeing(median) >= r.quorum
}

// stillValid reports whether the voters' last agreement on the time can still be trusted, when this round has reached
// no new one. agreedTime is the time agreed then, plus the time elapsed since.
//
// Each voter advances its own copy of that time. Setting the system clock does not affect the copy, but suspending the
// machine makes it fall behind. Two nodes whose copies differ cannot tell which is wrong. So agreedTime must match at
// least one system clock, and a majority of the voters must have no objection to it.
func (r *clockRound) stillValid(agreedTime time.Time) bool {
	matchesSystemClock := false
	supporters := 0
	for _, reading := range r.readings {
		if r.systemClockOffset(reading, agreedTime).Abs() <= maxRememberedOffset {
			matchesSystemClock = true
		}

		copyDiffers := reading.hasAgreedTime() && r.agreedTimeOffset(reading, agreedTime).Abs() > maxRememberedOffset
		if !copyDiffers && !reading.Disputed { // Disputed: the voter doubts its own copy
			supporters++
		}
	}
	return matchesSystemClock && supporters >= r.quorum
}

// earlierAgreedTime returns the current time according to an earlier agreement of the voters, if one of them remembers
// it and does not dispute it. Otherwise it returns now and false.
func (r *clockRound) earlierAgreedTime(now time.Time) (_ time.Time, known bool) {
	for _, reading := range r.readings {
		if reading.hasAgreedTime() && !reading.Disputed {
			offset := r.agreedTimeOffset(reading, now)
			return now.Add(offset), true
		}
	}
	return now, false
}

// setClock sets the node's clock after the voters were asked for their times, and returns the time that it has chosen.
// The caller holds n.offsets.mu.
//
// The node follows the time on which a majority agrees, so that one wrong system clock cannot expire messages early. If
// the right time is unclear, the clock is marked as doubted, which suspends expiry.
func (n *Node) setClock(round *clockRound) time.Time {
	clock := &n.clock
	if round.alone { // with a single voter, a majority's time would only lag behind the system clock, as after a suspend
		clock.TrustSystem()
		n.offsets.majorityTimeStale.Store(false)
		return clock.System(round.at)
	}

	now, everAgreed, agreedThisRound := round.bestTime(clock)
	if round.quorumReportedTime() {
		// If now is wrong, the fastest clock may be right. While in doubt, extend expiry times by its lead, so that a
		// correction cannot shorten them.
		clock.SetExpiryMargin(round.maxClockLead(now))
	}

	switch {
	case everAgreed:
		// A majority has agreed on the time, in this round or an earlier one.
		n.followMajorityTime(round, now, agreedThisRound)
	case round.quorumReportedTime():
		// Enough voters have sent their times, but they disagree.
		clock.SetDoubted(true)
	}
	return now
}

// followMajorityTime sets the node's clock to now, a time on which a majority has agreed. If that agreement is from an
// earlier round and this one contradicts it, the clock is marked as doubted. The caller holds n.offsets.mu.
func (n *Node) followMajorityTime(round *clockRound, now time.Time, fromThisRound bool) {
	if round.quorumReportedTime() { // otherwise the previous verdict stands
		valid := fromThisRound || round.stillValid(now)
		n.offsets.majorityTimeStale.Store(!valid)
	}

	n.clock.SetMajority(now, round.at)
	n.clock.SetDoubted(n.offsets.majorityTimeStale.Load())
}

// bestTime returns the most reliable current time. everAgreed reports whether a majority of the voters has agreed on
// it, and agreedThisRound whether they have just done so. Without any agreement, it returns the system time.
func (r *clockRound) bestTime(clock *wallclock.Clock) (now time.Time, everAgreed, agreedThisRound bool) {
	// Start from an earlier agreement, which this node or else another voter may remember.
	now, everAgreed = clock.Majority(r.at)
	if !everAgreed {
		now, everAgreed = r.earlierAgreedTime(clock.System(r.at))
	}

	// A new agreement overrides it.
	if median, ok := r.agreedMedian(now); ok {
		return median, true, true
	}
	return now, everAgreed, false
}

// quorumReportedTime reports whether a majority of the voters has responded with a time.
func (r *clockRound) quorumReportedTime() bool { return len(r.readings) >= r.quorum }

// compareClocks sets the node's clock from the times that the other voters have reported in peers, and records how far
// each voter's system clock is from the chosen time. It takes n.offsets.mu.
func (n *Node) compareClocks(peers []Peer) {
	n.offsets.mu.Lock()
	defer n.offsets.mu.Unlock()

	round := n.newClockRound(peers)
	chosenTime := n.setClock(&round)

	offsets := make(map[string]wallclock.Offset)
	for address, reading := range round.readings {
		previous := n.offsets.byAddress[address]
		skew := round.systemClockOffset(reading, chosenTime)
		offsets[address] = previous.Update(skew, round.at)
	}
	n.offsets.byAddress = offsets
}

// refreshClockIfUnsure compares the voters' clocks again, unless this node's time is trusted and matches its system
// clock. That gives an elected node a brief chance to learn the time before it sets any deadline.
//
// The node may have just started. Or its machine was suspended, which stops the monotonic clock, and so leaves the
// majority's time behind the system's.
func (n *Node) refreshClockIfUnsure() {
	at := time.Now()
	now, trusted := n.clock.Read(at)
	if trusted && now.Equal(n.clock.System(at)) {
		return
	}

	ctx, cancel := context.WithTimeout(n.ctx, n.Timeout)
	defer cancel()
	_, peers := n.queryMembers(ctx)
	n.compareClocks(peers)

	if !n.clock.Trusted() {
		n.Log.Warn("no majority has confirmed this server's clock: nothing expires until one does")
	}
}

// wrongClockLoop transfers leadership while this node's clock is far from the majority's.
func (n *Node) wrongClockLoop() {
	for n.awaitTick() {
		if !n.Leads() || !n.reportClock().disagreesWithMajority() {
			continue
		}

		// The query also compares the clocks again, which may show that the others were set to the same time.
		peers, _, _ := n.queryVoters()
		if !n.reportClock().disagreesWithMajority() {
			continue
		}

		// The successor must be healthy and caught up, and have a correct clock.
		i := slices.IndexFunc(peers, n.canLeadWithCorrectClock)
		if i < 0 {
			continue
		}

		successor := peers[i].Address
		n.Log.Warn("transferring leadership to another server",
			"server", successor, "reason", "this server's clock is wrong")
		if err := n.giveWay(successor); err != nil {
			n.Log.Warn("leadership transfer failed", "error", err)
		}
		n.sleep(clockTransferPause)
	}
}

// canLeadWithCorrectClock reports whether a voter could lead at once, and would have no reason to hand leadership back.
func (n *Node) canLeadWithCorrectClock(peer Peer) bool {
	clock := peer.Info.Clock
	healthy := peer.Err == nil && peer.Info.Problem == ""
	clockCorrect := clock.hasAgreedTime() && !clock.disagreesWithMajority()
	if !healthy || !clockCorrect {
		return false
	}

	// Given an address, chooseSuccessor checks that this voter responds and has caught up.
	if _, err := n.chooseSuccessor(peer.Address); err != nil {
		return false
	}

	// A leader that accepts no new connections would give up leadership again.
	_, err := n.probe(n.ctx, peer.Address)
	return err == nil
}
