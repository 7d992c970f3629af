// Package faultfs is an in-memory file system for tests of code that must survive failing disks and power cuts. It
// implements ulog.FS, and numbers and records every operation. Start with [FS] in faultfs.go; [Replay] and the model of
// durability are in disk.go.
//
// To simulate a failing disk, pass a function to [FS.Inject]. It is called before each operation and may make it fail.
// If it wraps the error in [Short], a write stores half of its bytes first. After a failed Sync, reads still return
// what was written, but no later Sync makes those bytes durable. Linux behaves this way, which is why a failed sync
// must never be retried.
//
//	fs := faultfs.New()
//	fs.Inject(faultfs.Nth(17, syscall.EIO))
//
// To simulate a power cut, step through the recorded operations with a [Replay]. At each one, Crash returns a file
// system as a power cut at that moment could leave it. A [Policy] decides which unsynced changes survive.
//
//	for c := fs.Replay(); c.Next(); {
//		after := c.Crash(faultfs.Mixed, seed)
//		...
//	}
//
// The package gives only the guarantees of POSIX and common file systems. A file's bytes and length are durable after
// Sync, a directory's entries are durable after SyncDir, and a rename is atomic. After a crash, each sector or byte may
// hold any version that it has had since the last Sync, and any subset of the unsynced changes to directory entries
// may survive. Directories themselves are durable immediately.
package faultfs
