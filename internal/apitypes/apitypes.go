// Package apitypes defines the JSON bodies of /api/v1 that the handlers and the CLI share. admin/api/openapi.yaml documents them.
//
// Each file covers one area of the API. Start with [Queue], [Message] and [Status].
package apitypes
