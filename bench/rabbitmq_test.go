package main

import "testing"

func TestRabbitMQIsLeftOutOfOtherScenarios(t *testing.T) {
	for scenario, want := range map[string]int{"scale": 2, "flow": 2, "powercut": 0} {
		e := &env{Scenario: scenario, servers: "rabbitmq/quorum,3xrabbitmq/quorum"}
		asked := 0 // powercut's condition runs the program, which would start a broker
		all, _ := e.targets(func(target) bool {
			asked++
			return true
		})
		if len(all) != want || asked != want {
			t.Errorf("%s: got %v after %d conditions, want %d servers", scenario, all, asked, want)
		}
	}
}
