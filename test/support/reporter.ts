/**
 * A Mocha reporter that prints the spec output (only failures in parallel mode), and finally `N
 * passed, N failed`. If the variable CI is set, a skipped test counts as failed unless
 * `allowed-skips.ts` lists it.
 */
import Mocha from 'mocha';
import { isAllowedSkip } from './allowed-skips.js';

export default class Reporter extends Mocha.reporters.Base {
  private readonly forbiddenSkips: string[] = [];

  constructor(runner: Mocha.Runner, options: Mocha.MochaOptions = {}) {
    super(runner, options);
    const spec = options.parallel === true ? undefined : new Mocha.reporters.Spec(runner, options);
    runner.on('pending', (test) => {
      const title = test.fullTitle();
      if (spec === undefined) console.log(`skipped: ${title}`);
      if (process.env['CI'] !== undefined && !isAllowedSkip(title)) this.forbiddenSkips.push(title);
    });
    // A tier runs for minutes, so each failure is also named as soon as its file has ended.
    runner.on('fail', (test, error: Error) => {
      if (spec === undefined) console.log(`failed: ${test.fullTitle()}: ${error.message}`);
    });
    runner.once('end', () => {
      if (spec === undefined) this.epilogue();
    });
  }

  /** Mocha calls this last, and uses the failure count passed to `exit` as its exit code. */
  override done(failures: number, exit?: (failures: number) => void): void {
    for (const title of this.forbiddenSkips)
      console.log(`skipped in CI, and not listed in test/support/allowed-skips.ts: ${title}`);
    const failed = failures + this.forbiddenSkips.length;
    const skipped = this.stats.pending - this.forbiddenSkips.length;
    console.log(
      `${this.stats.passes} passed, ${failed} failed${skipped > 0 ? `, ${skipped} skipped` : ''}`,
    );
    exit?.(failed);
  }
}
