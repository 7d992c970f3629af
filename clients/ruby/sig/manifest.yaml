dependencies:
  - name: openssl
  - name: optparse
