package api

import (
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"qserver/internal/apitypes"
	"qserver/internal/httpjson"
)

const progressInterval = 250 * time.Millisecond

// countProgress streams the progress of a count. A separate goroutine writes it, so that a client that does not read
// cannot hold up the count, for which others wait.
type countProgress struct {
	req     *request
	latest  atomic.Pointer[apitypes.CountProgress]
	started bool // a line has been written, and with it the status
}

// update sets the numbers that the next line of progress will show.
func (p *countProgress) update(searched, total, matches int64) {
	p.latest.Store(&apitypes.CountProgress{Searched: searched, Total: total, Count: matches})
}

// respond writes the progress of count, and then its result. A quick count gets an ordinary response.
func (p *countProgress) respond(count func() (apitypes.Count, error)) error {
	result, err := p.reportWhile(count)
	if err != nil {
		err = p.req.explainRevocation(err)
		if !p.started {
			return err
		}

		// The status has been sent, so the error becomes the last line.
		p.writeLine(errorToJSON(p.req.Method, err))
		return alreadyResponded{err}
	}

	if p.started {
		p.writeLine(result)
	} else {
		httpjson.Write(p.req.w, http.StatusOK, result)
	}
	return nil
}

// reportWhile writes lines of progress until count returns.
func (p *countProgress) reportWhile(count func() (apitypes.Count, error)) (apitypes.Count, error) {
	var writer sync.WaitGroup
	defer writer.Wait()

	done := make(chan struct{})
	defer close(done)

	p.update(0, 0, 0)
	writer.Go(func() {
		for {
			select {
			case <-done:
				return
			case <-time.After(progressInterval):
				p.writeLine(map[string]any{"progress": p.latest.Load()})
			}
		}
	})

	return count()
}

// writeLine sends value to the client as a line of JSON. It ignores errors, because a failed write cancels the
// request's context.
func (p *countProgress) writeLine(value any) {
	w := p.req.w
	if !p.started {
		w.Header().Set("Content-Type", "application/x-ndjson")
		w.Header().Set("X-Accel-Buffering", "no") // for nginx
		p.started = true
	}

	p.req.resetWriteDeadline()
	line := append(marshal(value), '\n')
	w.Write(line)
	http.NewResponseController(w).Flush()
}
