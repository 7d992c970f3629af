package turns

import (
	"fmt"
	"runtime"
	"runtime/debug"
)

// Aside runs do on a dedicated thread and waits for it. On Linux, that thread has a lower priority than those that
// serve workers and producers. A panic in do is raised again in the caller.
func Aside(do func()) {
	var panicText string
	done := make(chan struct{})

	go func() {
		defer close(done)
		defer func() {
			if recovered := recover(); recovered != nil {
				panicText = fmt.Sprintf("%v\n%s", recovered, debug.Stack())
			}
		}()

		runtime.LockOSThread() // never unlocked: the priority cannot be restored, so the thread must exit
		lowerPriority()
		do()
	}()

	<-done
	if panicText != "" {
		panic(panicText) // in the caller's goroutine, where the HTTP server recovers it
	}
}
