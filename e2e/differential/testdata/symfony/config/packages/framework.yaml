framework:
  secret: test
  cache:
    directory: '%env(TEST_DIR)%/cache'
  lock: '%env(LOCK_DSN)%'
  rate_limiter:
    slow: {policy: fixed_window, limit: 2, interval: 5 seconds, lock_factory: null}
    locked: {policy: fixed_window, limit: 1000, interval: 1 hour, lock_factory: lock.factory}
  messenger:
    transports:
      async: &transport
        dsn: '%env(DSN_async)%'
        failure_transport: failed
        retry_strategy: {max_retries: 2, delay: 50}
      high: {<<: *transport, dsn: '%env(DSN_high)%'}
      limited:
        dsn: '%env(DSN_limited)%'
        rate_limiter: slow
        options: {timeout: 3} # on qserver, the limiter's wait must not count toward it
      locked: {<<: *transport, dsn: '%env(DSN_locked)%', rate_limiter: locked}
      plain:
        dsn: '%env(DSN_plain)%'
        retry_strategy: {max_retries: 0}
      patient:
        dsn: '%env(DSN_plain)%'
        retry_strategy: {max_retries: 1, delay: 3600000}
      impatient:
        dsn: '%env(DSN_impatient)%'
        retry_strategy: {max_retries: 0}
        options: {wait_for_stores: false}
      failed: '%env(DSN_failed)%'
