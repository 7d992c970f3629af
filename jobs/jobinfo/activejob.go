package jobinfo

import (
	"slices"
	"strings"
)

// mailJobs are Action Mailer's own delivery jobs. Their first arguments are the mailer and its method.
var mailJobs = []string{"ActionMailer::MailDeliveryJob", "ActionMailer::DeliveryJob", "ActionMailer::Parameterized::DeliveryJob"}

// deliveryMethods are the third argument of every delivery job, and so identify one that an application has defined.
var deliveryMethods = []string{"deliver_now", "deliver_now!"}

// recognizeActiveJob returns the job in a payload of Rails' ActiveJob, such as
// `{"job_class":"SyncJob","job_id":"…","arguments":[7]}`, or nil if it finds none. A mail job gets the class
// Mailer#method. The payload may be cut off at any point.
func recognizeActiveJob(payload *node) *parsedJob {
	job := &parsedJob{
		framework: "ActiveJob",
		class:     payload.get("job_class").strIfComplete(),
		id:        payload.get("job_id").strIfComplete(),
	}
	hasID := payload.get("job_id") != nil // even if it is cut off, which leaves job.id empty
	if job.class == "" || !hasID {
		return nil
	}

	// clients/ruby starts a recurring task through a wrapper job. Report the class that the wrapper runs.
	if class := payload.get("qserver_class").strIfComplete(); class != "" {
		job.setRecurringTask(class, payload.get("arguments"))
		return job
	}

	arguments := payload.get("arguments")
	job.truncated = arguments.missingOrTruncated()
	job.omitArgumentsFromLog = payload.get("qserver_private") != nil // clients/ruby sets it for log_arguments = false

	// A mail job wraps a method call, as in ["UserMailer", "welcome", "deliver_now", {"args": [7]}]. Its class is then
	// UserMailer#welcome, and the method's arguments are [7].
	methodArguments := arguments
	if class, mailArguments := mailerCall(job.class, arguments); class != "" {
		job.class = class
		methodArguments = mailArguments
	} else if job.truncated && slices.Contains(mailJobs, job.class) {
		return nil // the body is cut off before the names that make up the class
	}

	// Record which parameter each of the method's arguments is for, so that secrets can later be masked by name.
	job.parameters = pairWithParameterNames(payload.get("qserver_parameters"), methodArguments.members())

	// Listings display the whole list even for a mail job: "UserMailer", "welcome", "deliver_now", {args: [7]}.
	job.addActiveJobArguments(arguments)
	return job
}

// mailerCall returns Mailer#method and the positional arguments of a mail job, or "" for any other job. A mail job's
// arguments are the mailer, its method, the delivery method and, usually, a hash whose "args" go to the mailer's method.
func mailerCall(jobClass string, arguments *node) (class string, positional *node) {
	mailer := arguments.at(0).strIfComplete()
	action := arguments.at(1).strIfComplete()
	delivery := arguments.at(2).strIfComplete()

	isMail := slices.Contains(mailJobs, jobClass) || slices.Contains(deliveryMethods, delivery)
	if !isMail || mailer == "" || action == "" {
		return "", nil
	}

	class = mailer + "#" + action
	if args := arguments.at(3).get("args"); args.is(kindList) {
		return class, args
	}
	return class, arguments
}

// setRecurringTask makes the job stand for the class that a recurring task's trigger runs.
func (c *parsedJob) setRecurringTask(class string, triggerArguments *node) {
	c.class = class
	c.id = "" // the trigger's ID is the same in every run

	// Only the worker knows the class's arguments. The trigger holds the task's key instead.
	for _, argument := range triggerArguments.members() {
		c.arguments = append(c.arguments, field{name: "recurring_task", value: argument.value})
	}
	c.truncated = triggerArguments.missingOrTruncated()
}

// addActiveJobArguments deserializes the elements of arguments and adds them to the job.
func (c *parsedJob) addActiveJobArguments(arguments *node) {
	for _, argument := range arguments.members() {
		// Keyword arguments arrive as one marked hash, and are listed singly. Look for the mark before
		// unwrapActiveJobValues drops it.
		isKeywordHash := argument.value.get("_aj_ruby2_keywords") != nil
		unwrapActiveJobValues(argument.value)

		if isKeywordHash {
			c.arguments = append(c.arguments, argument.value.fields...)
		} else {
			c.arguments = append(c.arguments, argument)
		}
	}
}

// pairWithParameterNames gives a job's positional arguments the names of their parameters, so that secrets can be
// masked by name. parameters is the list that clients/ruby adds to the payload, such as ["user", "password"]. Its last
// name applies to all further arguments.
func pairWithParameterNames(parameters *node, arguments []field) (named []field) {
	var names []string
	for parameter := range parameters.allFields {
		names = append(names, parameter.value.str())
		if len(names) == maxOutput { // no more arguments fit into the job log
			break
		}
	}
	if len(names) == 0 {
		return nil
	}

	for i, argument := range arguments {
		name := parameterName(names, i, argument.value)
		isKeywordHash := argument.value.get("_aj_ruby2_keywords") != nil
		if !isKeywordHash {
			named = append(named, field{name: name, value: argument.value})
			continue
		}

		for _, keyword := range argument.value.fields { // these are displayed without their hash
			named = append(named, field{name: name + " " + keyword.name, value: keyword.value})
		}
	}
	return named
}

// parameterName returns the name for the argument at index i. names must not be empty.
func parameterName(names []string, i int, argument *node) string {
	// The rest of a long list is a single unparsed value. It gets all the remaining names, since any may be a secret's.
	if argument.is(kindUnparsed) && i < len(names) {
		return strings.Join(names[i:], " ")
	}

	last := len(names) - 1
	name := names[min(i, last)] // the last name applies to all further arguments
	return shorten(name, maxTextName)
}

// unwrapActiveJobValues rewrites value and its descendants for display, replacing ActiveJob's "_aj_" markers with the
// Ruby values that they stand for. For example, {"_aj_globalid":"gid://app/User/7"} becomes gid://app/User/7.
func unwrapActiveJobValues(value *node) {
	if len(value.fields) == 0 {
		return
	}

	for _, member := range value.fields {
		unwrapActiveJobValues(member.value)
	}

	// Read the markers, and then remove them.
	globalID := value.get("_aj_globalid").str()
	serializer := value.get("_aj_serialized").str()
	isMarker := func(member field) bool { return strings.HasPrefix(member.name, "_aj_") }
	value.fields = slices.DeleteFunc(value.fields, isMarker)

	if globalID != "" {
		value.kind = kindLiteral
		value.text = globalID
		return
	}
	applySerializer(value, serializer)
}

// applySerializer rewrites object as the Ruby value that the named ActiveJob serializer, if any, has encoded in its
// fields.
func applySerializer(object *node, serializer string) {
	class := strings.TrimPrefix(serializer, "ActiveJob::Serializers::")
	class = strings.TrimSuffix(class, "Serializer")

	value := object.get("value")
	omitsOtherFields := class == "Duration" || class == "TimeWithZone"
	valueSuffices := value != nil && (len(object.fields) == 1 || omitsOtherFields)

	switch {
	case class == "Symbol" && value != nil:
		object.kind = kindLiteral
		object.text = ":" + value.text
	case class != "" && valueSuffices: // displayed as Class(value)
		object.kind = kindInstance
		object.text = class
		object.fields = []field{{value: value}}
	case class != "": // displayed as Class {name: value}
		object.text = class
	}
}
