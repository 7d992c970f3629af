package kyoto

import (
	"context"
	"fmt"
	"maps"
	"os"
	"runtime"
	"strconv"
	"time"

	"qserver/internal/spareproc"
	"qserver/storage"
)

// diskBytes returns the combined size of the tree and the update log.
func diskBytes(stats storage.Stats) int64 { return stats.TreeBytes + stats.LogBytes }

// status describes the store as a Kyoto Tycoon database, and adds queue statistics. No value needs encoding, because
// python-kyototycoon does not decode them.
func status(_ context.Context, c *call) error {
	stats := c.store.Stats()
	c.out["path"] = printable(stats.Path)
	c.out["type"] = "queue"

	numbers := map[string]int64{
		"count":    stats.Items,
		"size":     diskBytes(stats),
		"queues":   stats.Queues,
		"ready":    stats.Ready,
		"delayed":  stats.Delayed,
		"reserved": stats.Reserved,
		"dead":     stats.Dead,
		"bytes":    stats.Bytes,
		"age_ms":   stats.Age.Milliseconds(),
		"waiters":  stats.Waiters,

		"tree_size":  stats.TreeBytes,
		"tree_used":  stats.TreeUsed,
		"log_size":   stats.LogBytes,
		"lsn":        int64(stats.LSN),
		"synced_lsn": int64(stats.Synced),
		"tree_lsn":   int64(stats.TreeLSN),

		"total_items":   stats.TotalItems,
		"total_acked":   stats.TotalAcked,
		"total_purged":  stats.TotalPurged,
		"total_expired": stats.TotalExpired,
	}
	for key, number := range numbers {
		c.out[key] = strconv.FormatInt(number, 10)
	}

	return nil
}

// report describes the server, using Kyoto Tycoon's keys.
func report(_ context.Context, c *call) error {
	stats := c.store.Stats()
	traffic := c.handler.Traffic()
	now := time.Now()

	database := fmt.Sprintf("count=%d size=%d path=%s", stats.Items, diskBytes(stats), stats.Path)
	c.out["db_0"] = printable(database)

	numbers := map[string]int64{
		"db_total_count": stats.Items,
		"db_total_size":  diskBytes(stats),

		"serv_conn_count":   traffic.Connections + c.handler.Connections(),
		"serv_task_count":   traffic.Busy,
		"serv_thread_count": int64(spareproc.Cores()),
		"serv_proc_id":      int64(os.Getpid()),

		"cnt_set":           traffic.Sets,
		"cnt_set_misses":    traffic.SetMisses,
		"cnt_remove":        traffic.Removes,
		"cnt_remove_misses": traffic.RemoveMisses,
		"cnt_get":           traffic.Gets,
		"cnt_get_misses":    traffic.GetMisses,
		"cnt_script":        0,
		"cnt_misc":          traffic.Misc,
	}
	for key, number := range numbers {
		c.out[key] = strconv.FormatInt(number, 10)
	}

	microseconds := now.Nanosecond() / 1000
	c.out["serv_current_time"] = fmt.Sprintf("%d.%06d", now.Unix(), microseconds)
	c.out["serv_running_term"] = formatSeconds(now.Sub(c.handler.Started))
	c.out["conf_kt_version"] = printable(c.handler.Version + " (qserver)")
	c.out["conf_kt_features"] = "(queue)(atomic)(durable)"
	c.out["conf_kc_version"] = "none"
	c.out["conf_kc_features"] = "none"
	c.out["conf_os_name"] = runtime.GOOS
	maps.Copy(c.out, systemUsage())

	// Only a server that has a master reports on replication.
	if c.handler.Master != nil {
		if master, ok := c.handler.Master(); ok {
			c.out["repl_master_host"] = printable(master.Host)
			c.out["repl_master_port"] = strconv.Itoa(master.Port)
			c.out["repl_timestamp"] = strconv.FormatInt(master.Position.UnixNano(), 10)
			c.out["repl_interval"] = formatSeconds(master.Interval)
			c.out["repl_delay"] = formatSeconds(master.Delay)
		}
	}

	return nil
}

// formatSeconds formats d with six decimal places, as Kyoto Tycoon does.
func formatSeconds(d time.Duration) string { return strconv.FormatFloat(d.Seconds(), 'f', 6, 64) }
