package config

import (
	"flag"
	"slices"
	"strings"
	"testing"
)

func TestParseArgs(t *testing.T) {
	for _, tt := range []struct {
		name     string
		args     []string
		given    []string // name=value
		operands []string
		err      string
	}{
		{name: "none"},
		{"blank and equals", []string{"-memory", "1g", "--max-held=5"}, []string{"memory=1g", "max-held=5"}, nil, ""},
		{"switch", []string{"-insecure", "db"}, []string{"insecure=true"}, []string{"db"}, ""},
		{"switch off", []string{"-insecure=false"}, []string{"insecure=false"}, nil, ""},
		{"operands between flags", []string{"a", "-insecure", "b", "-memory", "1g", "c"}, []string{"insecure=true", "memory=1g"}, []string{"a", "b", "c"}, ""},
		{"dash is a value", []string{"-log", "-"}, []string{"log=-"}, nil, ""},
		{"dash is an operand", []string{"-"}, nil, []string{"-"}, ""},
		{"end of flags", []string{"-insecure", "--", "-memory", "x"}, []string{"insecure=true"}, []string{"-memory", "x"}, ""},
		{"end of flags behind an operand", []string{"a", "--", "-memory"}, nil, []string{"a", "-memory"}, ""},
		{"empty value", []string{"-log="}, []string{"log="}, nil, ""},
		{"again", []string{"-memory", "1", "-memory", "2"}, []string{"memory=1", "memory=2"}, nil, ""},
		{"missing value", []string{"-memory"}, nil, nil, "flag needs an argument: -memory"},
		{"misspelt", []string{"-memroy", "1g"}, nil, nil, "flag provided but not defined: -memroy; the closest match is -memory"},
		{"misspelt with value", []string{"a", "--max_held=1"}, nil, nil, "flag provided but not defined: -max_held; the closest match is -max-held"},
		{"bad value with a dash", []string{"-drain", "-logs"}, nil, nil, `invalid value "-logs" for flag -drain: parse error`},
		{"unknown", []string{"-frobnicate"}, nil, nil, "flag provided but not defined: -frobnicate"},
		{"dashes", []string{"---"}, nil, nil, "bad flag syntax: ---"},
		{"dash in a text", []string{"— Ann", "−5", "a–b", "--", "–log"}, nil,
			[]string{"— Ann", "−5", "a–b", "–log"}, ""},
		{"dash before no flag's name", []string{"—Ann", "ー", "ーa=b", "log"}, nil,
			[]string{"—Ann", "ー", "ーa=b", "log"}, ""},
		{"dash before a flag's name", []string{"—max–held=5"}, nil, nil,
			`"—max–held" has a dash that is not a hyphen: retype the flag, or put an argument after --`},
		{"help", []string{"a", "-insecure", "-help"}, nil, nil, flag.ErrHelp.Error()},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var given []string
			flags := flag.NewFlagSet("test", flag.ContinueOnError)
			note := func(name string) func(string) error {
				return func(s string) error { given = append(given, name+"="+s); return nil }
			}
			flags.Duration("drain", 0, "")
			for _, name := range []string{"memory", "max-held", "log"} {
				flags.Func(name, "", note(name))
			}
			flags.BoolFunc("insecure", "", note("insecure"))
			operands, err := ParseArgs(flags, tt.args)
			if errText(err) != tt.err {
				t.Fatalf("got error %q, want %q", errText(err), tt.err)
			}
			if err == nil && (!slices.Equal(given, tt.given) || !slices.Equal(operands, tt.operands)) {
				t.Errorf("got %q %q, want %q %q", given, operands, tt.given, tt.operands)
			}
		})
	}
}

func TestNearest(t *testing.T) {
	names := []string{"memory", "max-held", "n"}
	for word, want := range map[string]string{
		"memory": "memory", "memroy": "memory", "max_held": "max-held", "mem": "", "x": "", "": "",
	} {
		if got := Nearest(word, names); got != want {
			t.Errorf("Nearest(%q) = %q, want %q", word, got, want)
		}
	}
}

func TestKyotoAddressFlagsPointToAdmin(t *testing.T) {
	for _, arg := range []string{"-host=db1", "-port=10002"} {
		flags := flag.NewFlagSet("promote", flag.ContinueOnError)
		flags.String("admin", "", "")
		if _, err := ParseArgs(flags, []string{arg}); err == nil || !strings.Contains(err.Error(), "use -admin HOST:PORT") {
			t.Errorf("%s: got %v, want advice to use -admin", arg, err)
		}
	}
}
