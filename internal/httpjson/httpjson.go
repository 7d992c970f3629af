// Package httpjson writes JSON responses, and streams the bodies of the messages in them.
package httpjson

import (
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"qserver/internal/apitypes"
)

// Write responds with value as JSON, followed by a newline. It panics if value cannot be marshaled.
func Write(w http.ResponseWriter, status int, value any) {
	body, err := json.Marshal(value)
	if err != nil {
		panic(err)
	}
	body = append(body, '\n')

	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(status)
	w.Write(body) // fails only if the client has disconnected
}

// WriteError responds with an error whose code and outcome follow from status. See apitypes.NewError.
func WriteError(w http.ResponseWriter, status int, text string) {
	Write(w, status, apitypes.NewError(status, text))
}

// Refuse responds with an error which promises that the request has changed nothing.
func Refuse(w http.ResponseWriter, status int, code, text string) {
	Write(w, status, apitypes.Refusal(code, text))
}

// AllowMethods reports whether the request uses one of the methods. If not, it responds with 405.
func AllowMethods(w http.ResponseWriter, r *http.Request, methods ...string) bool {
	if slices.Contains(methods, r.Method) {
		return true
	}

	allowed := strings.Join(methods, ", ")
	w.Header().Set("Allow", allowed)
	WriteError(w, http.StatusMethodNotAllowed, "method not allowed; allowed: "+allowed)
	return false
}
