package maintenance

import (
	"fmt"

	"qserver/internal/apitypes"
	"qserver/storage/queue"
)

// CopyRequest returns the request that enqueues a copy of a stored message, with its trace, lease, group and key. fields
// may be nil. The caller adds the dedup ID and the message's state. The request shares body.
func CopyRequest(body []byte, flags, priority uint32, fields *queue.Fields) *apitypes.NewMessage {
	request := &apitypes.NewMessage{Base64: body, Flags: flags, Priority: &priority, Imported: new(apitypes.Imported)}
	if body == nil {
		request.Base64 = []byte{} // nil would be encoded as no body
	}
	if fields == nil {
		return request
	}

	request.Imported.Trace = fields.Trace
	if fields.Lease != 0 {
		const shortestMS = 1000 // only the Go API accepts less
		request.Lease = fmt.Sprintf("%dms", max(fields.Lease, shortestMS))
	}
	if fields.GroupName != "" {
		request.Group = &fields.GroupName
	}
	if fields.GroupLimit != 0 {
		request.GroupLimit = fmt.Appendf(nil, "%q", fields.GroupLimit)
	}
	if fields.Key != "" {
		request.Key = &fields.Key
	}
	return request
}
