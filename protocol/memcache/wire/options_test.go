package wire

import (
	"math/bits"
	"strings"
	"testing"
)

func TestOptionTable(t *testing.T) {
	names := map[optionBits]string{optionBits(impliedRelease): "the meta flag I"}
	for i, o := range optionTable {
		if bits.OnesCount64(uint64(o.bit)) != 1 || findOption([]byte(o.name), o.parse != nil) != &optionTable[i] {
			t.Errorf("%s needs one bit and a spelling of its own", o.name)
		}
		if other, taken := names[o.bit]; taken && other != strings.TrimPrefix(o.name, "default") {
			t.Errorf("%s has the bit of %s", o.name, other)
		}
		names[o.bit] = o.name
	}
}

func TestOptionBeyondOptionSet(t *testing.T) {
	saved := optionsByInitial['z']
	defer func() { optionsByInitial['z'] = saved }()
	optionsByInitial['z'] = []*optionSpec{{"z", 1 << 63, OptOpen, nil}}
	var k Key
	if err := k.Parse([]byte("q/z/open"), GetOptions, false); err != nil || k.allOptions() != 1<<63|optionBits(OptOpen) {
		t.Errorf("got %x, %v", k.allOptions(), err)
	}
	for _, tt := range []struct {
		key     string
		allowed OptionSet
		want    string
	}{
		{"q/z", SetOptions, "z does not apply to this command"},
		{"q/z/z", GetOptions, "z is repeated"},
		{"q/z/peek", GetOptions, "peek cannot be combined with z"},
	} {
		if err := k.Explain(k.Parse([]byte(tt.key), tt.allowed, false)); err == nil || !strings.HasSuffix(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q", tt.key, err, tt.want)
		}
	}
}
