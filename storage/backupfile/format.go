package backupfile

import (
	"encoding/binary"
	"hash/crc32"
	"time"
)

// These constants are part of the file format; doc.go draws it.
const (
	magic      = "QSBACKUP"
	version    = 1
	maxPayload = 1 << 20
	chunkSize  = 256 << 10

	kindHeader   = 'H'
	kindProgress = 'P'
	kindTree     = 'T'
	kindData     = 'D'
	kindEnd      = 'E'
	kindFailure  = 'X'
)

var (
	le         = binary.LittleEndian
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

// Header describes a backup.
type Header struct {
	Created time.Time `json:"created"`
	Version string    `json:"version"`         // of the server
	LSN     uint64    `json:"lsn"`             // of the last record; final once Reader.Tree is set
	Slave   *Slave    `json:"slave,omitempty"` // nil: the server was a master or a cluster's leader
}

// Tree describes the data of a backup.
type Tree struct {
	Bytes    int64 `json:"bytes"`
	Salvaged bool  `json:"salvaged,omitempty"` // corrupt messages are omitted

	// LSN is that of the last record, if the header was sent before the snapshot existed and has only a lower bound.
	LSN uint64 `json:"lsn,omitempty"`
}

// Slave says how far a slave lagged when its backup began.
type Slave struct {
	Master        string `json:"master"`
	Connected     bool   `json:"connected"`
	RecordsBehind uint64 `json:"records_behind"` // as of the last contact
	BehindMS      int64  `json:"behind_ms"`
}
