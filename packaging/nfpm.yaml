# The .deb and .rpm. scripts/release sets the variables, and runs nfpm in a directory with the binary and the generated files.
name: qserver
arch: ${PACKAGE_ARCH}
version: ${PACKAGE_VERSION}
version_schema: none
release: "1"
section: net
priority: optional
maintainer: ${PACKAGE_MAINTAINER}
description: |-
  Durable message queue for memcached clients
  Any memcached client can enqueue, reserve and acknowledge messages. One binary
  provides delays, priorities, retries, dead letters, recurring jobs and Raft
  clustering.
contents:
  - {src: qserver, dst: /usr/bin/qserver}
  - {src: packaging/qserver.service, dst: /usr/lib/systemd/system/qserver.service}
  - {dst: /etc/qserver, type: dir}
  # Never edit this sample: dpkg would stop at a prompt on every host that has changed its copy.
  - {src: packaging/qserver.yaml, dst: /etc/qserver/qserver.yaml, type: config|noreplace}
  - {src: qserver.1.gz, dst: /usr/share/man/man1/qserver.1.gz}
  - {src: completions/qserver.bash, dst: /usr/share/bash-completion/completions/qserver}
  - {src: completions/qserver.fish, dst: /usr/share/fish/vendor_completions.d/qserver.fish}
  - {src: completions/qserver.zsh, dst: /usr/share/zsh/vendor-completions/_qserver, packager: deb}
  - {src: completions/qserver.zsh, dst: /usr/share/zsh/site-functions/_qserver, packager: rpm}
  - {src: manual, dst: /usr/share/doc/qserver, type: tree}
  # Minimal systems install these two paths even when they leave out documentation.
  - {src: THIRD-PARTY-LICENSES, dst: /usr/share/doc/qserver/copyright, packager: deb}
  - {src: THIRD-PARTY-LICENSES, dst: /usr/share/licenses/qserver/THIRD-PARTY-LICENSES, type: license, packager: rpm}
scripts:
  postinstall: packaging/postinstall
  preremove: packaging/preremove
  postremove: packaging/postremove
overrides:
  deb:
    depends: [passwd]
    recommends: [tzdata, ca-certificates]
  rpm:
    depends: [/usr/sbin/useradd, /usr/bin/awk]
    recommends: [tzdata, ca-certificates]
rpm:
  buildhost: localhost
