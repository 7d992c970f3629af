package main

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/coreos/go-systemd/v22/daemon"
)

// timeoutMargin is how far each notification postpones systemd's start timeout. A shutdown also gets this much time in
// addition to -drain.
const timeoutMargin = time.Minute

// serviceManager reports the server's state to systemd. Without NOTIFY_SOCKET its notifications go nowhere.
type serviceManager struct {
	send func(state string)

	mu                       sync.Mutex // guards the rest, and orders the notifications
	reportedStarted, stopped bool       // whether READY=1 and STOPPING=1, respectively, have been sent
}

func newServiceManager() *serviceManager {
	sendToSystemd := func(state string) {
		const unsetEnvironment = false
		_, _ = daemon.SdNotify(unsetEnvironment, state) // systemd reports a lost notification as a timeout
	}
	return &serviceManager{send: inBackground(sendToSystemd)}
}

const (
	notifyWait       = time.Second // how long to wait for a send, so that the last one precedes the exit
	maxNotifications = 64          // how many notifications may be queued; beyond that, the oldest are dropped
)

// inBackground returns a function that runs send on another goroutine and waits for it at most notifyWait. send blocks
// while systemd's socket is full, and a stalled systemd must not prevent a reload or a shutdown. Notifications keep
// their order. The returned function is not safe for concurrent use.
func inBackground(send func(state string)) func(state string) {
	pending := make(notificationQueue, maxNotifications)
	go pending.sendAll(send)
	return pending.addAndWait
}

// notificationQueue holds the notifications that wait to be sent to systemd.
type notificationQueue chan notification

type notification struct {
	state string
	sent  chan struct{} // closed once state has been sent
}

// sendAll passes each notification to send, for as long as the process runs.
func (q notificationQueue) sendAll(send func(state string)) {
	for next := range q {
		send(next.state)
		close(next.sent)
	}
}

// addAndWait queues state, and waits at most notifyWait for it to be sent.
func (q notificationQueue) addAndWait(state string) {
	q.dropOldestIfFull()
	sent := make(chan struct{})
	q <- notification{state: state, sent: sent}

	select {
	case <-sent:
	case <-time.After(notifyWait):
	}
}

// dropOldestIfFull makes room, so that adding a notification cannot block.
func (q notificationQueue) dropOldestIfFull() {
	if len(q) < cap(q) {
		return
	}

	select {
	case <-q:
	default: // sendAll has emptied the queue meanwhile
	}
}

// reportStartup extends systemd's start timeout every second, so that a recovery may take any length of time. It
// reports the service as started once the server is ready or is waiting for its master. A cluster node is ready before
// it has reached its peers.
func (m *serviceManager) reportStartup(
	ctx context.Context, startup func() (status string, waitsForMaster bool), ready <-chan struct{},
) {
	for {
		status, waitsForMaster := startup()
		if waitsForMaster {
			m.notifyStarted(status)
		} else {
			status = cmp.Or(status, "starting")
			m.notify(func() []string { return []string{extendTimeoutLine(timeoutMargin), statusLine(status)} })
		}

		select {
		case <-ctx.Done():
			return
		case <-ready:
			m.notifyStarted("running")
			return
		case <-time.After(time.Second):
		}
	}
}

// notifyStarted tells systemd that the service has started, with a text for systemctl status.
func (m *serviceManager) notifyStarted(status string) {
	m.notify(func() []string {
		m.reportedStarted = true
		return []string{daemon.SdNotifyReady, statusLine(status)}
	})
}

// notifyReloading tells systemd that a reload has begun. It does nothing during startup.
func (m *serviceManager) notifyReloading() {
	m.notifyIfUp(daemon.SdNotifyReloading, daemon.SdNotifyMonotonicUsec())
}

// notifyReloaded tells systemd that a reload has ended, and shows any error in the service's status. It does nothing
// during startup, when its READY=1 would complete the start job.
func (m *serviceManager) notifyReloaded(err error) {
	status := "running"
	if err != nil {
		status += "; the last reload failed: " + err.Error()
	}
	m.notifyIfUp(daemon.SdNotifyReady, statusLine(status))
}

// notifyStopping tells systemd that the shutdown has begun, and asks for enough time to drain. No notification follows.
func (m *serviceManager) notifyStopping(drain time.Duration) {
	m.notify(func() []string {
		m.stopped = true
		return []string{daemon.SdNotifyStopping, extendTimeoutLine(drain + timeoutMargin), statusLine("draining")}
	})
}

// notifyIfUp sends lines to systemd, but only once the service has been reported as started.
func (m *serviceManager) notifyIfUp(lines ...string) {
	m.notify(func() []string {
		if !m.reportedStarted {
			return nil
		}
		return lines
	})
}

// notify calls change with m.mu held, and sends the lines that it returns. It does nothing once STOPPING=1 has been
// sent.
func (m *serviceManager) notify(change func() []string) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.stopped {
		return
	}

	lines := change()
	if len(lines) == 0 {
		return
	}

	state := strings.Join(lines, "\n")
	m.send(strings.TrimSpace(state))
}

// extendTimeoutLine formats the notification that asks systemd to wait at least this much longer for a start or stop.
func extendTimeoutLine(duration time.Duration) string {
	return fmt.Sprintf("EXTEND_TIMEOUT_USEC=%d", duration.Microseconds())
}

// statusLine formats the notification that sets the text in systemctl status, which must be a single line.
func statusLine(text string) string { return "STATUS=" + strings.ReplaceAll(text, "\n", "; ") }
