/**
 * The number of random cases that a test runs: `full`, or a tenth of it under `npm test`. CI repeats
 * every test file that imports this module, at full size.
 */
export function cases(full: number): number {
  return isFullSize ? full : Math.ceil(full / 10);
}

/**
 * False under `npm test`. Assertions that the random cases covered every situation hold only at
 * full size.
 */
export const isFullSize: boolean = process.env['TEST_CASES'] !== 'tenth';

/**
 * Defines a test that `npm test` leaves to CI. It is for a test that takes seconds to reach a fixed limit
 * of the product, and so cannot run with fewer cases.
 */
export function itAtFullSize(title: string, test: Mocha.AsyncFunc): void {
  if (isFullSize) it(title, test);
}
