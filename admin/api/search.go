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

// String formats the cursor as QUEUE/STATE/AFTER, for the URL of the next page.
func (c searchCursor) String() string {
	return escapeName(c.queue) + "/" + c.state.String() + "/" + c.after
}

// parseSearchCursor parses a cursor of the form QUEUE/STATE/AFTER. An empty one starts the search at the beginning.
func parseSearchCursor(after string) (searchCursor, error) {
	if after == "" {
		return searchCursor{}, nil
	}

	parts := strings.SplitN(after, "/", 3)
	if len(parts) != 3 {
		return searchCursor{}, storage.ErrBadPage
	}

	queue, err := url.PathUnescape(parts[0])
	if err != nil {
		return searchCursor{}, storage.ErrBadPage
	}
	state, err := storage.ParseMessageState(parts[1])
	if err != nil {
		return searchCursor{}, storage.ErrBadPage
	}

	return searchCursor{queue: queue, state: state, after: parts[2]}, nil
}

// searchPage collects one page of a search.
type searchPage struct {
	req    *request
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

// searchedStates lists the states of messages in ascending order, in which a search visits them.
var searchedStates = [...]storage.MessageState{storage.Ready, storage.Delayed, storage.Reserved, storage.Dead}

// searchQueue adds the matching messages of q to the page, state by state, beginning at start. It returns false if the
// page has ended, at one of its limits or with an error in p.err.
func (p *searchPage) searchQueue(q *storage.QueueStats, start searchCursor) (keepGoing bool) {
	if !p.req.mayListQueue(q.Name) {
		return true
	}

	for _, state := range searchedStates {
		alreadySearched := state < start.state
		if alreadySearched || messagesIn(q, state) <= 0 {
			continue
		}

		cursor := searchCursor{queue: start.queue, state: state, after: fromStart}
		if state == start.state {
			cursor = start
		}
		if !p.searchState(q.Name, cursor) {
			return false
		}
	}
	return true
}

// searchState adds a queue's matching messages in cursor.state to the page, and reports whether it got through them
// all. If not, it has set p.err, or p.next if the page has reached one of its limits.
func (p *searchPage) searchState(queue string, cursor searchCursor) (finished bool) {
	for !p.budgetSpent() {
		cursor.after, p.err = p.searchBatch(queue, cursor)
		if p.err != nil {
			return false
		}
		if wasLastBatch := cursor.after == ""; wasLastBatch {
			return true
		}
	}

	p.next = cursor.String()
	return false
}

// budgetSpent reports whether the page has reached one of its limits.
func (p *searchPage) budgetSpent() bool {
	pageFull := len(p.found) >= p.limit || p.bytes >= searchBytes
	searchedEnough := p.searched >= searchMessages || p.spent >= searchTime
	return pageFull || searchedEnough
}

// searchBatch adds the matches of one call to the store. It returns where to continue, or "" at the end of the state.
func (p *searchPage) searchBatch(queue string, cursor searchCursor) (next string, err error) {
	began := time.Now()
	room := p.limit - len(p.found)
	page, err := p.req.messagePage(queue, cursor.state, p.filter, cursor.after, room)
	if err := ignoreNotFound(err); err != nil {
		return "", err
	}

	p.searched += page.Searched
	p.unread += page.Unread
	p.spent += time.Since(began)

	for _, msg := range page.Messages {
		p.found = append(p.found, keyed[storage.Message]{key: queue, row: msg})
		p.bytes += len(msg.Body)
	}
	return page.Next, nil
}

// searchQueues searches all visible queues and all states by text or job class, and responds with a page of messages.
func searchQueues(r *request) error {
	query, limit, err := r.beginList()
	if err != nil {
		return err
	}

	filter, err := r.parseJobFilter(query)
	if err != nil {
		return err
	}
	if filter.Class == "" && filter.Search == "" {
		return badRequest{errors.New("give search, class or both")}
	}

	cursor, err := parseSearchCursor(query.Get("after"))
	if err != nil {
		return err
	}

	page := searchPage{req: r, filter: filter, limit: limit}
	err = r.runThrottled(r.handler.searchThrottle, func() error { return page.fill(cursor) })
	if err != nil {
		return err
	}

	page.write(query)
	return nil
}

// write responds with the messages found, and the URL that continues query.
func (p *searchPage) write(query url.Values) {
	nextURL := ""
	if p.next != "" {
		nextURL = p.req.nextPageURL(query, p.next)
	}

	toJSON := func(found *keyed[storage.Message]) any {
		row := p.req.messageToJSON(&found.row)
		queue := found.key
		row.Queue = validUTF8(queue)
		row.QueueEscaped = escapeName(queue)
		return row
	}

	writeList(p.req.w, "messages", p.found, toJSON, nextURL, apitypes.MessageList{
		Searched:   p.searched,
		Unread:     unreadField(p.filter.Search, p.unread), // bodies that could not be searched completely
		Class:      p.filter.Class,
		Search:     p.filter.Search,
		IgnoreCase: p.filter.IgnoreCase,
	})
}

// fill searches the queues in order from cursor on, until the page ends.
func (p *searchPage) fill(cursor searchCursor) error {
	// Finish the cursor's queue first, if it still exists. EachQueue starts after that name.
	if q, exists := p.req.store.Queue([]byte(cursor.queue)); exists {
		if keepGoing := p.searchQueue(&q, cursor); !keepGoing {
			return p.err
		}
	}

	p.req.store.EachQueue(cursor.queue, func(q *storage.QueueStats) bool {
		return p.searchQueue(q, searchCursor{queue: q.Name})
	})
	return p.err
}
