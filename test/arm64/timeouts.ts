/** A Mocha plugin that scales all timeouts, because emulated code runs about ten times as long. */
import Mocha from 'mocha';

const slowdown = 10;

// Suites set their own timeouts, which override --timeout. Every test and hook passes through `run`.
const { prototype } = Mocha.Runnable;
const run = Reflect.get(prototype, 'run');
const scaled = new WeakSet<Mocha.Runnable>();
prototype.run = function (this: Mocha.Runnable, done): void {
  if (!scaled.has(this)) this.timeout(this.timeout() * slowdown);
  scaled.add(this);
  run.call(this, done);
};
