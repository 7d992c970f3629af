package api

import (
	"errors"
	"net/url"
	"strings"
	"time"

	"qserver/internal/apitypes"
	"qserver/storage"
)

// A page of a search ends once it has reached one of these limits.
const (
	searchMessages = 100_000 // that were read
	searchBytes    = 1 << 20 // of the bodies that were found
	searchTime     = time.Second
)

// searchCursor is where a search continues.
type searchCursor struct {
	queue string
	state storage.MessageState
	after string // as in Store.Messages
}

func (c searchCursor) String() string {
	return escape(c.queue) + "/" + c.state.String() + "/" + c.after
}

func parseSearchCursor(after string) (searchCursor, error) {
	if after == "" {
		return searchCursor{}, nil
	}
	if parts := strings.SplitN(after, "/", 3); len(parts) == 3 {
		queue, badQueue := url.PathUnescape(parts[0])
		if state, err := storage.ParseMessageState(parts[1]); err == nil && badQueue == nil {
			return searchCursor{queue, state, parts[2]}, nil
		}
	}
	return searchCursor{}, storage.ErrBadPage
}

// searchPage collects one page of a search.
type searchPage struct {
	r      *request
	filter storage.MessageFilter
	limit  int

	found    []keyed[storage.Message] // with their queues
	searched int64
	unread   int64
	bytes    int
	spent    time.Duration
	next     string
	err      error
}

// add searches a queue from a cursor on, and reports whether the page continues with the next queue.
func (p *searchPage) add(q *storage.QueueStats, at searchCursor) bool {
	// Go through the states in order, of which Dead is the last. When a budget is used up, the page ends at the cursor.
	for p.r.sees(q.Name) && at.state <= storage.Dead {
		var page storage.MessagePage
		if messagesIn(q, at.state) > 0 {
			if len(p.found) >= p.limit || p.searched >= searchMessages || p.bytes >= searchBytes || p.spent >= searchTime {
				p.next = at.String()
				return false
			}

			began := time.Now()
			page, p.err = p.r.messages(q.Name, at.state, p.filter, at.after, p.limit-len(p.found))
			p.err = orEmpty(p.err)
			if p.err != nil {
				return false
			}
			p.searched += page.Searched
			p.unread += page.Unread
			p.spent += time.Since(began)
		}

		for _, m := range page.Messages {
			p.found = append(p.found, keyed[storage.Message]{q.Name, m})
			p.bytes += len(m.Body)
		}

		at.after = page.Next
		if at.after == "" {
			at.state++
		}
	}
	return true
}

// searchQueues responds with {"messages": […], "searched": …, "next": "…"} for all queues and states.
func searchQueues(r *request) error {
	query, limit, err := r.list()
	if err != nil {
		return err
	}
	f, err := r.queriedJobs(query)
	if err != nil {
		return err
	}
	if f.Class == "" && f.Search == "" {
		return badRequest{errors.New("give search, class or both")}
	}
	from, err := parseSearchCursor(query.Get("after"))
	if err != nil {
		return err
	}

	p := searchPage{r: r, filter: f, limit: limit}
	err = r.inTurn(r.h.searches, func() error {
		// Finish the cursor's queue first, if it still exists. EachQueue starts after that name.
		if q, ok := r.store.Queue([]byte(from.queue)); !ok || p.add(&q, from) {
			r.store.EachQueue(from.queue, func(q *storage.QueueStats) bool { return p.add(q, searchCursor{queue: q.Name}) })
		}
		return p.err
	})
	if err != nil {
		return err
	}

	if p.next != "" {
		p.next = r.next(query, p.next)
	}
	writeList(r.w, "messages", p.found, func(m *keyed[storage.Message]) any {
		j := messageOf(&m.row, r.h.now())
		j.Queue, j.QueueEscaped = text(m.key), escape(m.key)
		return j
	}, p.next, apitypes.MessageList{
		Searched:   p.searched,
		Unread:     r.unread(f.Search, p.unread),
		Class:      f.Class,
		Search:     f.Search,
		IgnoreCase: f.IgnoreCase,
	})
	return nil
}
