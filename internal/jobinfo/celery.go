package jobinfo

import (
	"slices"
	"strings"
)

// celery shows the representations in the headers rather than the body, so arguments that the producer has masked stay masked.
func celery(payload *node) *call {
	headers := payload.get("headers")
	c := &call{framework: "Celery", class: headers.get("task").name(), id: headers.get("id").name()}
	if c.class == "" || headers.get("argsrepr") == nil {
		return nil
	}
	if retries := headers.get("retries"); retries.is(literal) && retries.text != "0" {
		c.private = true // a retry computes the representations anew, and so loses the producer's mask
	}
	for _, name := range []string{"args", "kwargs"} {
		repr := headers.get(name + "repr")
		c.incomplete = c.incomplete || repr.incomplete() || strings.Contains(repr.str(), "...") // Celery shortens long and deep values
		if !slices.Contains([]string{"", "()", "[]", "{}"}, repr.str()) {
			c.arguments = append(c.arguments, field{name, &node{text: repr.text, partial: repr.partial}})
		}
	}
	return c
}

// celeryProtocol1 reads a task that was sent with task_protocol = 1, which has no headers.
func celeryProtocol1(payload *node) *call {
	if payload.get("properties", "body_encoding").str() != "base64" {
		return nil
	}
	task := parseJSON(decodeBase64(payload.get("body").str()))
	if task.get("args") == nil {
		return nil
	}
	arguments := slices.Concat(task.get("args").members(), task.get("kwargs").members())
	return &call{framework: "Celery", class: task.get("task").name(), id: task.get("id").name(), arguments: arguments, incomplete: task.partial}
}
