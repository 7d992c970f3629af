// @ts-check
'use strict';
// The modules load Node's own with process.getBuiltinModule, because a bundle that is an ES module has no require.
const { Client } = require('./client');
const {
  QserverError, UnavailableError, RefusedError, NotStoredError, TooLargeError, PermissionError, AuthenticationError,
  BatchExistsError, NoBatchError, BatchAbortedError, PermanentError, RetryLater,
} = require('./errors');
const { kinds } = require('./kinds');
const { outboxRow } = require('./outbox');
const { Worker } = require('./worker');

// Node derives the named exports for `import` from this literal.
module.exports = {
  Client, Worker, kinds, outboxRow,
  QserverError, UnavailableError, RefusedError, NotStoredError, TooLargeError, PermissionError, AuthenticationError,
  BatchExistsError, NoBatchError, BatchAbortedError, PermanentError, RetryLater,
};
