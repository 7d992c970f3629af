// @ts-check
'use strict';
const { Client } = require('./client');
const {
  QserverError, UnavailableError, RefusedError, NotStoredError, TooLargeError, PermissionError, AuthenticationError,
  BatchExistsError, NoBatchError, BatchAbortedError, PermanentError, RetryLater,
} = require('./errors');
const { kinds } = require('./kinds');
const { Worker } = require('./worker');

// Node derives the named exports for `import` from this literal.
module.exports = {
  Client, Worker, kinds,
  QserverError, UnavailableError, RefusedError, NotStoredError, TooLargeError, PermissionError, AuthenticationError,
  BatchExistsError, NoBatchError, BatchAbortedError, PermanentError, RetryLater,
};
