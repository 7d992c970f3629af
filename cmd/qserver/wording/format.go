package wording

import (
	"fmt"
	"strings"
	"time"

	"qserver/cmd/qserver/cli"
	"qserver/internal/apitypes"
)

// GroupsFull says that group limits block all ready messages. held is the number of groups that a retry holds.
func GroupsFull(held int64) string {
	if held == 0 {
		return "all behind group limits"
	}
	return fmt.Sprintf("all behind group limits; a retry holds %d %s", held, cli.Plural(int(held), "group"))
}

// Percent formats a fraction between 0 and 1 as a percentage. Below 10%, it keeps a decimal: 0.025 becomes "2.5%".
func Percent(share float64) string {
	if share > 0 && share < 0.1 {
		return fmt.Sprintf("%.1f%%", 100*share)
	}
	return fmt.Sprintf("%.0f%%", 100*share)
}

// Pause describes a pause, as in "paused by pattern b*: deploy 42, by ann". It returns "" if pause is nil.
func Pause(pause *apitypes.Paused) string {
	if pause == nil {
		return ""
	}

	text := "paused"
	if pause.Pattern != "" {
		text += " by pattern " + cli.Quoted(pause.Pattern)
	}

	var details []string
	switch pause.What {
	case "enqueue":
		details = append(details, "nothing is enqueued")
	case "both":
		details = append(details, "nothing is enqueued or delivered")
	}
	if pause.Reason != "" {
		details = append(details, cli.Quoted(pause.Reason))
	}
	if pause.By != "" {
		details = append(details, "by "+cli.Quoted(pause.By))
	}
	if !pause.Until.IsZero() {
		details = append(details, "until "+pause.Until.Local().Format(time.DateTime))
	}

	if len(details) == 0 {
		return text
	}
	return text + ": " + strings.Join(details, ", ")
}

// Age formats milliseconds in their two largest units, such as 3h12m. It returns "" unless ms is positive.
func Age(ms int64) string {
	const day = 24 * time.Hour
	age := Duration(ms)
	switch {
	case age <= 0:
		return ""
	case age >= day:
		days := age / day
		hours := age % day / time.Hour
		return fmt.Sprintf("%dd%dh", days, hours)
	case age >= time.Hour:
		hours := age / time.Hour
		minutes := age % time.Hour / time.Minute
		return fmt.Sprintf("%dh%dm", hours, minutes)
	}
	return age.String()
}

// Moment formats Unix milliseconds as a local date and time.
func Moment(ms int64) string { return time.UnixMilli(ms).Local().Format(time.DateTime) }

// Duration converts ms milliseconds to a duration for display. Above one second, it truncates to whole seconds.
func Duration(ms int64) time.Duration {
	duration := time.Duration(ms) * time.Millisecond
	if duration > time.Second {
		duration = duration.Truncate(time.Second)
	}
	return duration
}
