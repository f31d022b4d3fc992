/**
 * Lets a test file choose its own sizes. `cases` scales the number of seeds or random cases, and
 * `chooseSize` the data of an expensive scenario.
 *
 * | suite      | `cases(50)` | `chooseSize({ small: 100, full: 5000 })` |
 * |------------|-------------|------------------------------------------|
 * | `npm test` | 5           | 100                                      |
 * | CI         | 50          | 100                                      |
 * | release    | 50          | 5000                                     |
 */

const factorText = process.env['TEST_CASES'] ?? '1';
/** The variable TEST_CASES multiplies the number of cases. `npm test` sets it to 0.1. */
const factor = Number(factorText);
if (!(factor > 0 && Number.isFinite(factor)))
  throw new RangeError(`TEST_CASES must be a factor above 0, not '${factorText}'`);

/** False under `npm test`. An assertion that the cases covered every situation needs all of them. */
export const hasAllCases: boolean = factor >= 1;

/** Returns how many cases a test runs. `few` replaces the fraction that `npm test` would run. */
export function cases(count: number, few?: number): number {
  return hasAllCases || few === undefined ? Math.ceil(count * factor) : few;
}

/**
 * Defines a test that `npm test` leaves to CI. It is for a slow test that cannot run with fewer
 * cases, for example because it must reach a fixed limit of the product.
 */
export function itWithAllCases(title: string, test: (this: Mocha.Context) => unknown): void {
  if (hasAllCases) it(title, test);
}

/** True if the variable FULL_SIZES is 1, as in the release suite. */
export const isFullSize: boolean = process.env['FULL_SIZES'] === '1';

/** Chooses between the two sizes of a scenario. The small one must cross the same thresholds. */
export function chooseSize<T>({ small, full }: { readonly small: T; readonly full: T }): T {
  return isFullSize ? full : small;
}

/** Defines an expensive variant that only the release suite runs. Its main scenario stays in CI. */
export function itAtFullSize(title: string, test: (this: Mocha.Context) => unknown): void {
  if (isFullSize) it(title, test);
}
