# The defaults of the container image. The server refuses to start until it has an auth-file or insecure.
data: /var/lib/qserver/data # below the volume's root, which may contain lost+found
listen: 0.0.0.0:11211
admin: 0.0.0.0:1978
