//go:build e2e

package workers

import (
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"testing"

	"qserver/e2e/support/harness"
)

// resetPrograms print the milliseconds of ten resets, each after an enqueue. They run in their package's directory.
var resetPrograms = []struct {
	language string
	argv     []string
}{
	{"python", []string{"python3", "-B", "-c", `if True:
		import time, qserver.testing
		with qserver.testing.Server() as server, qserver.Client() as client:
			for _ in range(10):
				client.enqueue("mail", "x")
				start = time.perf_counter()
				server.reset()
				print((time.perf_counter() - start) * 1000)`}},
	{"node", []string{"node", "--input-type=module", "-e", `
		import { Client } from 'qserver';
		import { Server } from 'qserver/testing';
		const server = new Server(), client = new Client();
		await server.reset();
		for (let i = 0; i < 10; i++) {
			await client.enqueue('mail', 'x');
			const start = performance.now();
			await server.reset();
			console.log(String(performance.now() - start));
		}
		await client.close();
		await server.close();`}},
}

// BenchmarkTargetTestServerReset times the reset of the packages' test servers, beside the same on the previous release.
func BenchmarkTargetTestServerReset(b *testing.B) {
	const target = 10 // ms
	binaries := []string{harness.Binary(b), harness.ReleaseBinary(b, harness.PreviousRelease())}

	for _, program := range resetPrograms {
		var times [2][]float64
		for range 3 {
			for i, binary := range binaries {
				cmd := exec.Command(program.argv[0], program.argv[1:]...)
				cmd.Dir, cmd.Env = "../../clients/"+program.language, append(harness.Environ(), "QSERVER_BIN="+binary)
				out, runErr := cmd.CombinedOutput()

				for field := range strings.FieldsSeq(string(out)) {
					ms, err := strconv.ParseFloat(field, 64)
					if err != nil || runErr != nil {
						b.Fatalf("%s: %v\n%s", program.language, runErr, out)
					}
					times[i] = append(times[i], ms)
				}
			}
		}

		fmt.Printf("%s: reset, ms: %s; with the previous release: %s\n", program.language, benchSpread(times[0], 1), benchSpread(times[1], 1))
		if got := benchMedian(times[0]); got > target {
			b.Errorf("%s: a reset takes %.1f ms, want at most %d", program.language, got, target)
		}
	}
}
