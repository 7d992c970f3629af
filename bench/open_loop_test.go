package main

import "testing"

func TestOpenLoopIgnoresGetsAfterTheWindow(t *testing.T) {
	fake, err := parseTarget("fake=queue@" + startFake(t, nil))
	if err != nil {
		t.Fatal(err)
	}
	s := &server{target: fake}
	l, err := s.openLoad(t.Context(), 1, loadOptions{layout: oneQueue, queue: "q", msg: newMessage(200)})
	if err != nil {
		t.Fatal(err)
	}
	defer l.close()
	if _, err := enqueueOne(l.sessions[0]); err != nil {
		t.Fatal(err)
	}
	o := l.newOpenLoop(&env{}, takeOptions{mode: "plain"}, 1)
	o.doJob = func(int) error {
		o.stopConsumers.Store(true)
		return nil
	}
	o.watch(t.Context())
	if err := o.consume(l.sessions[0], 0); err != nil {
		t.Fatal(err)
	}
	if got := o.getsInWindow.Load(); got != 0 {
		t.Errorf("counted %d gets in a window that had none", got)
	}
}
