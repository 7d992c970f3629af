package jobinfo

import (
	"slices"
	"strings"
)

// recognizeCelery returns the task in a Celery message, or nil if it finds none. It takes the arguments from the headers
// argsrepr and kwargsrepr rather than the body, so that those which the producer has masked stay masked. It displays
// the body's values only where Celery itself has shortened a header.
func recognizeCelery(payload *node) *parsedJob {
	headers := payload.get("headers")
	task := &parsedJob{
		framework: "Celery",
		class:     headers.get("task").strIfComplete(),
		id:        headers.get("id").strIfComplete(),
	}
	if task.class == "" || headers.get("argsrepr") == nil {
		return nil
	}
	task.omitArgumentsFromLog = isRetry(headers) // a retry has lost the producer's masks

	// A shadow is a display name that overrides the task's. Keep the real name as an argument.
	if shadow := headers.get("shadow").strIfComplete(); shadow != "" {
		task.class = shadow
		task.arguments = []field{{name: "(task)", value: headers.get("task")}}
	}

	body := &celeryBody{payload: payload}
	task.undisplayedArguments = func() []field { return task.undisplayedCeleryArguments(body) }
	task.addCeleryArguments(headers, body)
	return task
}

// addCeleryArguments adds a Celery task's positional and keyword arguments to c. A message has both twice: as values in
// its body, and as text for display, such as "(7, 'a')", in the headers argsrepr and kwargsrepr. The headers are
// preferred, because the producer may have masked secrets in them.
func (c *parsedJob) addCeleryArguments(headers *node, body *celeryBody) {
	for i, part := range celeryParts {
		repr := headers.get(part.headerName)
		var bodyValue *node // stays nil unless the header looks shortened
		if hasCeleryEllipsis(repr) && body.mayReplaceHeader(part.headerName) {
			bodyValue = markPythonSyntax(body.value().at(i)) // to be displayed like a header
		}

		// The body's value replaces a shortened header only if the two agree otherwise, because any other difference
		// may be a mask.
		hasWholeValue := !bodyValue.missingOrTruncated() // false for nil
		if hasWholeValue && isAbbreviationOf(repr.text, bodyValue) {
			c.arguments = append(c.arguments, field{name: part.name, value: bodyValue})
			c.replacedHeaders = append(c.replacedHeaders, repr.text)
		} else {
			c.addCeleryHeader(part.name, repr, bodyValue) // bodyValue is then only searched
		}
	}
}

// hasCeleryEllipsis reports whether a header contains "...", which Celery writes where it shortens one.
func hasCeleryEllipsis(repr *node) bool { return strings.Contains(repr.str(), "...") }

// mayReplaceHeader reports whether the body's values may be displayed in place of the named header.
func (b *celeryBody) mayReplaceHeader(header string) bool {
	canList := !b.payload.truncated && b.binaryParser() == nil // complete, and neither pickle nor msgpack
	return canList && !isMasked(b.payload.get("properties"), header)
}

// addCeleryHeader adds an argument that displays repr, a header such as "(7, 'a')", unless it is empty. bodyValue, if
// not nil, holds the same arguments from the body. It is searched but not displayed.
func (c *parsedJob) addCeleryHeader(name string, repr, bodyValue *node) {
	if repr.missingOrTruncated() || hasCeleryEllipsis(repr) {
		c.truncated = true
	}

	isEmpty := slices.Contains([]string{"", "()", "[]", "{}"}, repr.str())
	if !isEmpty {
		header := &node{text: repr.text, truncated: repr.truncated, searchOnly: bodyValue}
		c.arguments = append(c.arguments, field{name: name, value: header})
	}
}

// celeryParts pairs the positional and keyword arguments with their headers, in the order in which the body has them.
var celeryParts = []struct{ name, headerName string }{{"args", "argsrepr"}, {"kwargs", "kwargsrepr"}}

// isMasked reports whether the producer has passed its own text for the header argsrepr or kwargsrepr, which may hide
// secrets. Celery copies such options to a message's properties.
func isMasked(options *node, headerName string) bool { return options.get(headerName).is(kindString) }

// undisplayedCeleryArguments returns the arguments in a Celery body that listings do not display, but a search covers.
// The body is [args, kwargs, tasks to run later]. It sets c.hasUnreadValues if any are malformed or masked.
func (c *parsedJob) undisplayedCeleryArguments(body *celeryBody) (arguments []field) {
	root := body.value()
	if !root.is(kindList) || root.truncated {
		c.hasUnreadValues = true
	}

	// The task's own args and kwargs are needed only from a pickle or msgpack body, which listings never decode.
	for i, part := range celeryParts {
		if isMasked(body.payload.get("properties"), part.headerName) {
			c.hasUnreadValues = true
			continue
		}

		values := root.at(i)
		if body.binaryParser() != nil && values != nil {
			arguments = append(arguments, field{name: part.name, value: markPythonSyntax(values)})
			continue
		}

		repr := body.payload.get("headers", part.headerName).str()
		if hidesValues(repr, values) {
			c.hasUnreadValues = true
		}
	}

	var chain celeryChain
	laterTasks := root.at(2)
	chain.add(laterTasks)
	if chain.incomplete {
		c.hasUnreadValues = true
	}
	return append(arguments, chain.arguments...)
}

// recognizeCeleryProtocol1 reads a task that was sent with task_protocol = 1, which has no headers.
func recognizeCeleryProtocol1(payload *node) *parsedJob {
	task := parseJSON(decodeCeleryBody(payload))
	if task.get("args") == nil {
		return nil
	}

	job := &parsedJob{
		framework: "Celery",
		class:     task.get("task").strIfComplete(),
		id:        task.get("id").strIfComplete(),
		truncated: task.truncated,
	}
	job.hasUnreadValues = task.truncated

	// The body has args and kwargs unmasked. Keep them out of the job log if the producer has masked them, or may have:
	// a retry loses its masks.
	job.omitArgumentsFromLog = isRetry(task)
	for _, part := range celeryParts {
		job.arguments = append(job.arguments, task.get(part.name).members()...)
		if !job.omitArgumentsFromLog {
			job.omitArgumentsFromLog = isMasked(payload.get("properties"), part.headerName)
		}
	}
	return job
}

// isRetry reports whether a task is a retry, which has lost any mask of its producer.
func isRetry(task *node) bool {
	retries := task.get("retries")
	return retries.is(kindLiteral) && retries.text != "0"
}
