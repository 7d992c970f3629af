# The keys are the server's flags: see man qserver. Everyone can read this file, so keep secrets in the files that it names.
# After a change: sudo -u qserver qserver config && sudo systemctl restart qserver

# The service can write only to /var/lib/qserver, /var/log/qserver and /run/qserver.
# To use another disk, bind-mount it on /var/lib/qserver; a symbolic link does not work.
data: /var/lib/qserver

# Addresses other than loopback require auth-file.
listen: 127.0.0.1:11211
admin: 127.0.0.1:1978

# Create it with: qserver passwd /etc/qserver/users NAME && chown qserver /etc/qserver/users
#auth-file: /etc/qserver/users

# Record finished jobs for qserver history. Their arguments can be personal data, so limit how long they are kept.
#job-log: 1GiB
#job-log-age: 7d

#memory: 256MiB
#drain: 30s
