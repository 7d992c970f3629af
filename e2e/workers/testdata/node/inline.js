// Runs the handler as a function, on the worker's own event loop. The argument is the options in JSON.
const { Worker } = require('qserver');

new Worker(require('./jobs').work, JSON.parse(process.argv[2])).run();
