// Runs the handler as a function, on the worker's own event loop. The arguments are its name, and the options in JSON.
const { Worker } = require('qserver');

new Worker(require('./jobs')[process.argv[2]], JSON.parse(process.argv[3])).run();
