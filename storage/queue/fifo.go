package queue

// fifo is a first-in, first-out list. It is stored in chunks, so it grows and shrinks without moving its items. It is
// not safe for concurrent use.
type fifo[T any] struct {
	chunks [][]T // all full but the last
	head   int   // items of the first chunk that were popped
	count  int
}

const fifoChunk = 1024

func (f *fifo[T]) len() int { return f.count }

// at returns the item at index i, where 0 is the oldest.
func (f *fifo[T]) at(i int) T {
	i += f.head
	return f.chunks[i/fifoChunk][i%fifoChunk]
}

func (f *fifo[T]) push(item T) {
	last := len(f.chunks) - 1
	if last < 0 || len(f.chunks[last]) == fifoChunk {
		f.chunks = append(f.chunks, make([]T, 0, fifoChunk))
		last++
	}

	f.chunks[last] = append(f.chunks[last], item)
	f.count++
}

// pop removes and returns the oldest item. The list must not be empty.
func (f *fifo[T]) pop() T {
	var zero T
	item := f.chunks[0][f.head]
	f.chunks[0][f.head] = zero
	f.head++
	f.count--

	switch {
	case f.count == 0 && len(f.chunks) == 1: // the list is empty, so reuse its chunk
		f.chunks[0] = f.chunks[0][:0]
		f.head = 0
	case f.head == fifoChunk: // the first chunk is used up, so free it
		f.chunks[0] = nil
		f.chunks = f.chunks[1:]
		f.head = 0
	}

	return item
}
