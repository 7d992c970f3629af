"""python3 first_job.py pylibmc|python-memcached PORT: enqueues a job, prints it, and acks it by its receipt."""
import sys

library, port = sys.argv[1:]
servers = [f"127.0.0.1:{port}"]
if library == "pylibmc":
    import pylibmc

    queue = pylibmc.Client(servers, behaviors={"cas": True})
    queue.set("mail", "ann@example.com")
    job, receipt = queue.gets("mail")
else:
    import memcache

    queue = memcache.Client(servers, cache_cas=True, socket_timeout=60)
    queue.set("mail", "ann@example.com")
    job, receipt = queue.gets("mail"), queue.cas_ids[b"mail"]

print(job)
queue.delete(f"mail/id={int(receipt)}")
