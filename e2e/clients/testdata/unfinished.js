// Evaluates each job as an expression: see workers_unfinished_test.go.
/** @type {(job: {body: Buffer}) => unknown} */
exports.work = (job) => eval(String(job.body));
