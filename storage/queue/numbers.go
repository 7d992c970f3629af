package queue

import "math"

// Queue numbers are assigned in a cycle, which skips those in use. A number must not return soon after its queue was
// removed: each node sweeps the queue's purged rows at its own pace, and a checkpoint batch knows one queue per number.
// An idle queue therefore stays while the cycle is about to reach its number.

// reuseDistance is how far the cycle advances, at least, between a queue's removal and the reuse of its number.
const reuseDistance = 1 << 30

// takeNum returns the next unused queue number. Numbers wrap around.
func (c *catalog) takeNum() uint32 {
	for {
		num := c.nextNum
		c.nextNum++

		// 0 means no queue. The highest number is left out because num+1 must end the queue's range of keys.
		isValid := num != 0 && num != math.MaxUint32
		if isValid && c.byNumber[num] == nil {
			return num
		}
	}
}

// reusesSoon reports whether takeNum will reach the queue number num in fewer than reuseDistance steps.
func (c *catalog) reusesSoon(num uint32) bool {
	stepsAway := num - c.nextNum // wraps around, as the numbers do
	return stepsAway < reuseDistance
}
