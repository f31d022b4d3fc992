/**
 * A Mocha reporter that prints the spec output, and finally `N passed, N failed`. If the variable CI
 * is set, a skipped test counts as failed unless `allowed-skips.ts` lists it.
 */
import Mocha from 'mocha';
import { isAllowedSkip } from './allowed-skips.js';

export default class Reporter extends Mocha.reporters.Spec {
  private readonly forbiddenSkips: string[] = [];

  constructor(runner: Mocha.Runner, options: Mocha.MochaOptions = {}) {
    super(runner, options);
    runner.on('pending', (test) => {
      const title = test.fullTitle();
      if (process.env['CI'] !== undefined && !isAllowedSkip(title)) this.forbiddenSkips.push(title);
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
