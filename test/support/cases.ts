/**
 * The number of cases that a test runs: `full`, or `small` under `npm test`. CI runs all of them, with
 * `npm test -- --all-cases`.
 */
export function cases(full: number, small: number = Math.ceil(full / 10)): number {
  return hasAllCases ? full : small;
}

/**
 * False under `npm test`. Assertions that the random cases covered every situation hold only at
 * full size.
 */
export const hasAllCases: boolean = process.env['TEST_CASES'] !== 'tenth';

/**
 * Defines a test that `npm test` leaves to CI. It is for a slow test that cannot run with fewer
 * cases, for example because it must reach a fixed limit of the product.
 */
export function itWithAllCases(title: string, test: (this: Mocha.Context) => unknown): void {
  if (hasAllCases) it(title, test);
}
