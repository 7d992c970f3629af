package jobinfo

import (
	"slices"
	"strings"
)

// celery returns the task in a Celery message, or nil if it finds none. It takes the arguments from the headers
// argsrepr and kwargsrepr rather than the body, so that those which the producer has masked stay masked. It displays
// the body's values only where Celery itself has shortened a header.
func celery(payload *node) *call {
	headers := payload.get("headers")
	task := &call{framework: "Celery", class: headers.get("task").name(), id: headers.get("id").name()}
	if task.class == "" || headers.get("argsrepr") == nil {
		return nil
	}
	task.private = isRetry(headers)
	if shadow := headers.get("shadow").name(); shadow != "" {
		task.class = shadow
		task.arguments = []field{{"(task)", headers.get("task")}}
	}

	body := &celeryBody{payload: payload}
	task.unlisted = func() []field { return task.celeryUnlisted(body) }
	task.addCeleryArguments(headers, body)
	return task
}

// addCeleryArguments adds a task's positional and keyword arguments, each from its header or else from the body.
func (c *call) addCeleryArguments(headers *node, body *celeryBody) {
	payload := body.payload
	canListBody := !payload.partial && body.binaryParser() == nil
	for i, part := range celeryParts {
		// Celery writes "..." where it shortens a header. The body's value replaces such a header only if the two agree
		// otherwise, because any other difference may be a mask.
		repr := headers.get(part.repr)
		hasEllipsis := strings.Contains(repr.str(), "...")
		var bodyValue *node
		if hasEllipsis && canListBody && !isMasked(payload.get("properties"), part.repr) {
			bodyValue = inPython(body.value().at(i))
		}
		if !bodyValue.incomplete() && isShortened(repr.text, bodyValue) {
			c.arguments = append(c.arguments, field{part.name, bodyValue})
			c.replacedHeaders = append(c.replacedHeaders, repr.text)
			continue
		}

		// Otherwise display the header, unless it is empty. A search still covers the body's value, if that was read.
		c.incomplete = c.incomplete || repr.incomplete() || hasEllipsis
		if !slices.Contains([]string{"", "()", "[]", "{}"}, repr.str()) {
			c.arguments = append(c.arguments, field{part.name, &node{text: repr.text, partial: repr.partial, omitted: bodyValue}})
		}
	}
}

// celeryParts pairs the positional and keyword arguments with their headers, in the order in which the body has them.
var celeryParts = []struct{ name, repr string }{{"args", "argsrepr"}, {"kwargs", "kwargsrepr"}}

// isMasked reports whether the producer has passed its own representation. Celery copies such options to a message's properties.
func isMasked(options *node, repr string) bool { return options.get(repr).is(quoted) }

// celeryUnlisted returns the arguments of later tasks and, from a binary body, the task's own unless they are masked.
// It sets c.unread if any are missing.
func (c *call) celeryUnlisted(body *celeryBody) (arguments []field) {
	root := body.value()
	c.unread = c.unread || !root.is(list) || root.partial
	for i, part := range celeryParts {
		if isMasked(body.payload.get("properties"), part.repr) {
			c.unread = true
		} else if body.binaryParser() != nil && root.at(i) != nil {
			arguments = append(arguments, field{part.name, inPython(root.at(i))})
		} else if hidesValues(body.payload.get("headers", part.repr).str(), root.at(i)) {
			c.unread = true
		}
	}

	var chain celeryChain
	chain.add(root.at(2))
	c.unread = c.unread || chain.unread
	return append(arguments, chain.arguments...)
}

// celeryProtocol1 reads a task that was sent with task_protocol = 1, which has no headers.
func celeryProtocol1(payload *node) *call {
	task := parseJSON(celeryBytes(payload))
	if task.get("args") == nil {
		return nil
	}
	c := &call{framework: "Celery", class: task.get("task").name(), id: task.get("id").name(), incomplete: task.partial}
	c.unread = task.partial
	c.private = isRetry(task)
	for _, part := range celeryParts {
		c.arguments = append(c.arguments, task.get(part.name).members()...)
		c.private = c.private || isMasked(payload.get("properties"), part.repr)
	}
	return c
}

// isRetry reports whether a task is a retry, which has lost any mask of its producer.
func isRetry(task *node) bool {
	retries := task.get("retries")
	return retries.is(literal) && retries.text != "0"
}
