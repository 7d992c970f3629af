package wire

import (
	"math/bits"
	"strings"
	"testing"
)

func TestOptionTable(t *testing.T) {
	names := map[OptionSet]string{impliedRelease: "the meta flag I"}
	for i, o := range optionTable {
		if bits.OnesCount64(uint64(o.bit)) != 1 || findOption([]byte(o.name), o.parse != nil) != &optionTable[i] {
			t.Errorf("%s needs one bit and a spelling of its own", o.name)
		}
		if other, taken := names[o.bit]; taken && other != strings.TrimPrefix(o.name, "default") {
			t.Errorf("%s has the bit of %s", o.name, other)
		}
		names[o.bit] = o.name

		if o.bit&(GetOptions|SetOptions|CasOptions|DeleteOptions|DeltaOptions(VerbIncr)) == 0 {
			t.Errorf("no command accepts %s", o.name)
		}
	}
}
