package config

import (
	"flag"
	"reflect"
	"testing"
)

func TestSpellingsInFlagsAndEnvironment(t *testing.T) {
	for _, tt := range []struct{ name, text, same string }{
		{"idle-timeout", "7d", "168h"}, {"wait", "1 h", "1h"}, {"wait", "1H", "1h"}, {"drain", "30min", "30m"}, {"drain", "None", "0s"},
		{"memory", "1.5GiB", "1536MiB"}, {"memory", "512Mi", "512MiB"}, {"max-held", "100_000", "100000"}, {"log-level", "WARN", "warn"},
		{"ttl", "False", "off"}, {"allow-flush-all", "yes", "on"}, {"get", "Open", "open"}, {"sync", "Interval=2 sec", "interval=2s"},
	} {
		want, err := Parse([]string{"-" + tt.name + "=" + tt.same}, nil)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := Parse([]string{"-" + tt.name + "=" + tt.text}, nil); !reflect.DeepEqual(got, want) {
			t.Errorf("-%s=%s differs from %s: %v", tt.name, tt.text, tt.same, err)
		}
		env := Spec{Name: tt.name}.Env() + "=" + tt.text
		if got, err := Parse(nil, []string{env}); !reflect.DeepEqual(got, want) {
			t.Errorf("%s differs from %s: %v", env, tt.same, err)
		}
	}
}

func TestSpellingsInSubcommandSwitches(t *testing.T) {
	flags := flag.NewFlagSet("", flag.ContinueOnError)
	a, b, c := flags.Bool("a", false, ""), flags.Bool("b", true, ""), flags.Bool("c", false, "")
	args := []string{"-a=Yes", "-b=off", "-c", "no"}
	if operands, err := ParseArgs(flags, args); err != nil || len(operands) != 1 {
		t.Errorf("ParseArgs(%q) = %q, %v, want one operand", args, operands, err)
	}
	if !*a || *b || !*c {
		t.Errorf("%q set a, b, c to %v, %v, %v, want true, false, true", args, *a, *b, *c)
	}
	if _, err := ParseArgs(flags, []string{"-a=maybe"}); err == nil {
		t.Error("-a=maybe is accepted")
	}
}
