//go:build e2e

package compat

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"qserver/storage/queue"
	"qserver/storage/schema"
	"qserver/storage/tree"
	"qserver/storage/ulog"
)

const newer = "written by a newer qserver"

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func raiseSegmentVersion(t *testing.T, dir string) {
	segments, err := filepath.Glob(filepath.Join(dir, "*.ulog"))
	must(t, err)
	for _, path := range segments {
		b, err := os.ReadFile(path)
		must(t, err)
		binary.LittleEndian.PutUint16(b[6:], 999)
		binary.LittleEndian.PutUint32(b[60:], crc32.Checksum(b[:60], castagnoli))
		must(t, os.WriteFile(path, b, 0o600))
	}
}

func appendRecord(t *testing.T, dir string, head []byte) {
	log, _, err := ulog.Open(dir, ulog.Position{}, ulog.Place{}, ulog.Options{AnyStart: true, SegmentBytes: 1 << 20}, nil)
	must(t, err)
	log.Stage(head, nil, 0)
	must(t, log.Write(log.Take(), true))
	must(t, log.Close())
}

func TestNewerFormatIsRefused(t *testing.T) {
	parallel(t)
	enqueue := queue.AppendHead(nil, &queue.Op{Kind: queue.KindEnqueue, Queue: 1, ID: 1000})
	for _, c := range []struct {
		name, file string
		change     func(t *testing.T, path string)
		commands   []string // that read the changed part, besides the server and check
	}{
		{"log format", "ulog", raiseSegmentVersion, []string{"repair", "ulog"}},
		{"record kind", "ulog", func(t *testing.T, dir string) { appendRecord(t, dir, []byte{200}) }, []string{"ulog"}},
		{"record field", "ulog", func(t *testing.T, dir string) { appendRecord(t, dir, append(slices.Clone(enqueue), 200, 1)) }, []string{"ulog"}},
		{"tree table", "tree", func(t *testing.T, path string) {
			f, err := tree.Open(path, tree.Options{Tables: append(schema.Specs(), tree.TableSpec{Name: "future"})})
			must(t, err)
			must(t, f.Close())
		}, []string{"repair", "ulog", "defrag"}},
		{"tree rows", "tree", func(t *testing.T, path string) {
			f, err := tree.Open(path, tree.Options{Tables: schema.Specs()})
			must(t, err)
			must(t, f.Update(func(tx *tree.Tx) error { return tx.Put(schema.Meta, schema.RecordsKey, []byte{queue.NewestFormat + 1}) }))
			must(t, f.Close())
		}, []string{"repair"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			forEach(t, lastOfEachFormat()[1:], func(t *testing.T, release string) {
				dir := recordedDir(t, release, "killed")
				c.change(t, filepath.Join(dir, c.file))
				refused(t, newer, newServer(t, dir).Flags()...)
				for _, command := range append(c.commands, "check") {
					refused(t, newer, command, dir)
				}
			})
		})
	}
}

func TestNewerClusterFormatIsRefused(t *testing.T) {
	parallel(t)
	for file, change := range map[string]func(t *testing.T, path string){
		"ulog":        raiseSegmentVersion,
		"cluster/log": raiseSegmentVersion,
		"cluster/identity": func(t *testing.T, path string) {
			line := []byte(`{"Format":999,"ID":["of another type"]}`)
			must(t, os.WriteFile(path, fmt.Appendf(nil, "%s\n%08x\n", line, crc32.Checksum(line, castagnoli)), 0o600))
		},
	} {
		t.Run(file, func(t *testing.T) {
			inTurn(t, lastOfEachFormat()[1:], func(t *testing.T, release string) {
				dir := recordedDir(t, release, "cluster")
				change(t, filepath.Join(dir, "0", file))
				refused(t, newer, newCluster(t, dir, recordedAddresses(t))[0].Flags()...)
				refused(t, newer, "cluster", "recover", filepath.Join(dir, "0"))
				keptOwnData(t, dir)
			})
		})
	}
}
