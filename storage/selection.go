package storage

import (
	"context"
	"crypto/rand"
	"fmt"
	"reflect"
	"slices"
	"time"
)

const (
	selectionsKept  = 100
	maxSelectedIDs  = 50_000  // of one selection; as JSON they fit in maxActionBytes
	selectedIDsKept = 250_000 // of all selections
)

// selection is the messages that a count has found, kept in memory while an operator decides on an action.
//
// until alone identifies dead letters and reservations. It does not exclude an old message that comes due or fails later, so ready and
// delayed ones are listed in ids. If they are too many, their times stand in: see move.selected.
type selection struct {
	token string
	of    ActionRequest // its queue, state and filter
	until uint64        // see move.until
	atMS  int64
	ids   []uint64 // nil: not listed
}

// SelectMessages is CountMessages that also returns a token for ActionRequest.Selection. Only this Store knows the token, and newer
// selections eventually displace it.
func (s *Store) SelectMessages(ctx context.Context, name []byte, state MessageState, f MessageFilter) (n int64, token string, err error) {
	if err := s.checkFilter(&f); err != nil {
		return 0, "", err
	}
	sel := selection{token: rand.Text(), of: ActionRequest{Queue: string(name), State: state, Filter: f}}
	mv := sel.of.move()
	if state == Ready || state == Delayed {
		mv.counted = []uint64{}
	}
	if n, err = s.choose(ctx, &mv); err != nil {
		return 0, "", err
	}
	if sel.until, sel.atMS = mv.until, time.Now().UnixMilli(); n <= maxSelectedIDs {
		sel.ids = mv.counted
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	all, ids := slices.Insert(s.actions.selections, 0, sel), 0
	for i := range all {
		if ids += len(all[i].ids) + len(all[i].of.Filter.IDs); i == selectionsKept || i > 0 && ids > selectedIDsKept {
			all = slices.Delete(all, i, len(all))
			break
		}
	}
	s.actions.selections = all
	return n, sel.token, nil
}

// selectedMove narrows r to its selection, if it has one, and returns its move.
func (s *Store) selectedMove(r *ActionRequest) (move, error) {
	if r.Selection == "" {
		return r.move(), nil
	}
	s.mu.Lock()
	all := slices.Clone(s.actions.selections)
	s.mu.Unlock()
	i := slices.IndexFunc(all, func(sel selection) bool { return sel.token == r.Selection })
	if i < 0 || !reflect.DeepEqual(all[i].of, ActionRequest{Queue: r.Queue, State: r.State, Filter: r.Filter}) {
		return move{}, fmt.Errorf("%w: the selection has expired, or is for another queue, state or filter; select the messages again", ErrBadAction)
	}
	if all[i].ids != nil {
		r.Filter.IDs = all[i].ids
	}
	r.SelectedMS = all[i].atMS
	mv := r.move()
	mv.until = all[i].until
	return mv, nil
}
