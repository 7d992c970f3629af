package cluster

import (
	"strings"
	"testing"
)

// A node that is still opening its data is not Empty, but nobody may be told to move data away because of it.
func TestNoAdviceToDiscardDataWhileNodeStarts(t *testing.T) {
	addresses := []string{"a:1", "b:1", "c:1"}
	node := &Node{Peers: addresses}

	for _, tt := range []struct {
		name  string
		infos []Info
		want  string
	}{
		{"two start", []Info{{Empty: true}, {}, {}}, "waiting for b:1 to open its data"},
		{"one is restored and one starts", []Info{{LSN: 9}, {Empty: true}, {}}, "waiting for c:1 to open its data"},
		{"two have messages", []Info{{LSN: 9}, {LSN: 5}, {Empty: true}}, "a:1 and b:1 have messages"},
	} {
		var peers []Peer
		for i, info := range tt.infos {
			info.Address, info.Peers = addresses[i], addresses
			peers = append(peers, Peer{Address: info.Address, Info: info})
		}

		if founder, reason := node.chooseFounder(peers); founder != "" || !strings.HasPrefix(reason, tt.want) {
			t.Errorf("%s: got the founder %q and the reason %q, want %q", tt.name, founder, reason, tt.want)
		}
	}
}
