/**
 * Lets a Mocha worker finish writing its coverage data. Node.js writes that data on exit, which can
 * take several seconds, but Mocha sends SIGTERM to a worker one second after it has asked it to exit.
 */
if (process.env['NODE_V8_COVERAGE'] !== undefined)
  process.on('exit', () => process.on('SIGTERM', () => undefined));
