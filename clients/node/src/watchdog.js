// @ts-check
'use strict';
// A thread that kills a handler's process group when the worker dies, so that a job does not run beside its redelivery.
// The worker holds the other end of file descriptor 4.
const { Socket } = require('node:net');

new Socket({ fd: 4 }).on('error', () => {}).on('close', () => process.kill(-process.pid, 'SIGKILL')).resume();
