package jobinfo

import (
	"slices"
	"strings"
)

var (
	// laravelOptions are the properties with which Laravel queues, retries, chains and batches a job.
	laravelOptions = strings.Fields(`connection queue delay afterCommit middleware messageGroup deduplicator debounceOwner uniqueLockOwner
		chained chainConnection chainQueue chainCatchCallbacks batchId fakeBatch tries timeout backoff retryUntil maxExceptions
		failOnTimeout deleteWhenMissingModels shouldBeEncrypted uniqueFor`)
	// mailableProperties are those of Illuminate\Mail\Mailable.
	mailableProperties = strings.Fields(`locale from to cc bcc replyTo subject markdown html view textView viewData attachments
		rawAttachments diskAttachments tags metadata callbacks theme mailer assertionableRenderStrings`)
)

// encryptedPrefix is {"iv": in base64.
const encryptedPrefix = "eyJpdiI6"

// recognizeLaravel returns the job in a Laravel payload, or nil if it finds none. A payload looks like
// `{"uuid":…,"displayName":CLASS,"job":…,"data":{"commandName":…,"command":…}}`. It may be truncated. A missing field
// is a nil node, whose methods are safe to call.
func recognizeLaravel(payload *node) *parsedJob {
	result := &parsedJob{
		framework: "Laravel",
		class:     payload.get("displayName").strIfComplete(),
		id:        payload.get("uuid").strIfComplete(),
	}
	hasLaravelFields := payload.get("uuid") != nil && payload.get("job").is(kindString)
	if result.class == "" || !hasLaravelFields {
		return nil
	}

	data := payload.get("data")
	command := data.get("command").str()
	switch {
	case data.get("commandName") == nil: // Queue::push('Class@method', $data)
		result.truncated = data.missingOrTruncated()
		isEmptyString := data.is(kindString) && data.str() == ""
		if data != nil && !isEmptyString {
			result.arguments = data.arguments()
		}
	case strings.HasPrefix(command, encryptedPrefix):
		result.encrypted = true
	default: // the command is the job object in serialized PHP
		parser := new(phpParser)
		job := parser.parse(command)
		result.arguments = laravelArguments(parser, job)
		result.truncated = job.missingOrTruncated()
		result.hasUnreadValues = parser.failed

		// A job can carry a chain of jobs to run after it. Their arguments are searchable but not displayed, so they
		// are parsed only when a search asks for them.
		result.undisplayedArguments = func() []field { return result.chainedJobArguments(parser, job) }
	}

	return result
}

// chainedJobArguments returns the arguments of the jobs that are chained to a job. It sets c.hasUnreadValues if any are
// missing.
func (c *parsedJob) chainedJobArguments(parser *phpParser, job *node) (arguments []field) {
	seen := make(map[*node]bool) // references could repeat a large job
	for _, next := range job.get("chained").members() {
		if seen[next.value] {
			continue
		}
		seen[next.value] = true

		chainedJob := parser.parse(next.value.str()) // each is a string of serialized PHP
		arguments = append(arguments, laravelArguments(parser, chainedJob)...)
		if parser.failed {
			c.hasUnreadValues = true
		}
	}

	return arguments
}

// laravelArguments returns the properties of a Laravel job object that the application has set. Laravel queues
// mailables, notifications, listeners, events and closures inside jobs of its own, which it unwraps. A signed closure
// is serialized once more, and is parsed with parser.
func laravelArguments(parser *phpParser, job *node) []field {
	if job == nil {
		return nil
	}

	// job.text is the object's class. The names passed to ownProperties are inherited from Laravel, and left out if
	// empty.
	switch job.text {
	case `Illuminate\Mail\SendQueuedMailable`:
		return ownProperties(job.get("mailable"), mailableProperties...)
	case `Illuminate\Notifications\SendQueuedNotifications`:
		properties := ownProperties(job.get("notification"), "id", "locale")
		destinations := fieldsNamed(job, "notifiables", "channels")
		return slices.Concat(properties, destinations)
	case `Illuminate\Broadcasting\BroadcastEvent`:
		return ownProperties(job.get("event"), "socket")
	case `Illuminate\Events\CallQueuedListener`:
		if job.get("method").str() == "handle" {
			return job.get("data").arguments()
		}
		return slices.Concat(fieldsNamed(job, "method"), job.get("data").arguments())
	case `Illuminate\Queue\CallQueuedClosure`:
		closure := job.get("closure", "serializable")
		if signed := closure.get("serializable"); signed != nil {
			closure = parser.parse(signed.str())
		}
		capturedVariables := closure.get("use").members()
		return slices.Concat(capturedVariables, fieldsNamed(closure, "function"))
	}

	return ownProperties(job)
}

// ownProperties returns the properties of object, except Laravel's options and the inherited properties that are empty.
func ownProperties(object *node, inherited ...string) []field {
	return without(object.members(), func(property field) bool {
		if slices.Contains(laravelOptions, property.name) {
			return true
		}
		if !property.value.empty() {
			return false
		}

		return property.name == "job" || slices.Contains(inherited, property.name)
	})
}

// fieldsNamed returns the fields of object that have one of the names.
func fieldsNamed(object *node, names ...string) []field {
	hasOtherName := func(member field) bool { return !slices.Contains(names, member.name) }
	return without(object.members(), hasOtherName)
}
