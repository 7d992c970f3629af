package queue

// Remembered is how many reservations, current or not, h keeps in memory.
func (h *Holder) Remembered() (n int) {
	for _, l := range h.deliveryLists {
		n += len(l.items)
	}
	return n
}
